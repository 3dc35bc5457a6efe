"""An error leaves ``background`` as it is, so that callers can catch it."""

import pytest
import trio
from tidefs.deploy.admin.tasks import background


async def test_an_error_during_a_cancellation_is_not_grouped():
    async def fail(scope):
        async with background() as nursery:
            nursery.start_soon(trio.sleep_forever)
            scope.cancel()
            raise KeyError

    with trio.CancelScope() as scope, pytest.raises(KeyError):
        await fail(scope)
