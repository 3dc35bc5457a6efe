"""Builds requests for a live metaserver, and checks their outcome."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta

from ..live import eventually


def step(request) -> meta.Step:
    return meta.Step(request.METHOD, [getattr(request, f) for f in request.__struct_fields__])


async def refused(code: Code, awaitable) -> TideError:
    with pytest.raises(TideError) as caught:
        await awaitable
    assert caught.value.code is code, caught.value
    return caught.value


async def _gone(client, inode):
    async def gone():
        try:
            await client.call(meta.GetAttributes(inode))
        except TideError as error:
            return error.code is Code.STALE_HANDLE
        return False

    await eventually(gone)
