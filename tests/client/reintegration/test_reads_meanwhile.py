"""Reads while changes wait to be reintegrated."""

import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.messages.meta import GetLayout
from tidefs.tests.client.conftest import FakeMeta

F = "/f"
OLD, NEW = b"1" * 50_000, b"2" * 60_000


async def test_a_read_of_a_remotely_written_file_does_not_busy_loop(
    autojump_clock, two, monkeypatch
):
    """The file's attributes were changed locally, and that change is not reintegrated yet."""
    asked, may_send = [], trio.Event()
    exchange, send = FakeMeta.exchange, Sender.send

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, GetLayout):
            asked.append(request)
            assert len(asked) < 1_000, "again and again"
        return await exchange(self, request, payload, session=session)

    async def sent_later(self, is_due):
        await may_send.wait()
        return await send(self, is_due)

    monkeypatch.setattr(Sender, "send", sent_later)
    monkeypatch.setattr(FakeMeta, "exchange", exchanged)
    async with two() as (anna, bert):
        await anna.put(F, OLD)
        await anna.leave()
        for mode in range(0o600, 0o620):
            await anna.user.change((b"f",), NewAttributes(mode=mode))
        await bert.put(F, NEW)
        anna.containers.space.clear()
        anna.servers.connectivity.order = Order.NONE
        while anna.servers.state is not State.REINTEGRATING:
            await anna.servers.changed.wait()
        found = []

        async def read():
            found.append(await anna.get(F))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.sleep(2)
            may_send.set()
        assert found == [NEW]
