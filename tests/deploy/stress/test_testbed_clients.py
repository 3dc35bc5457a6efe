"""The checks of a round begin only when every ``coda`` mount is fully connected."""

from types import SimpleNamespace

import trio
from tidefs.client.coda.disconnected.phases import State
from tidefs.deploy.fstest.testbed.clients import reconnect_fully
from tidefs.fs.messages.mount import ConnectionStatus
from trio.testing import MockClock


def test_a_weak_connection_is_not_enough():
    states = [State.DISCONNECTED, State.WEAK, State.WEAK, State.CONNECTED]

    async def call(request):
        return ConnectionStatus(states.pop(0).value, "", *[0] * 7)

    trio.run(reconnect_fully, SimpleNamespace(call=call), clock=MockClock(autojump_threshold=0))
    assert not states
