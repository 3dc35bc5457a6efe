"""A new file is linked on the servers and the reply is lost; the client later recognises the
file."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.conftest import FakeMeta


@pytest.fixture
def lost(monkeypatch):
    """Actions to run right after the next batch with data, whose reply is then lost."""
    actions, exchange = [], FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, Reintegrate) and payload and actions:
            self.forget_leases()
            await actions.pop()()
            raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    monkeypatch.setattr(FakeMeta, "exchange", exchanged)
    return actions


async def test_the_file_is_then_removed_locally(autojump_clock, two, lost):
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/f", b"anna")

        async def remove():
            await anna.remove("/f")

        lost.append(remove)
        await anna.come_back()
        assert not lost
        assert await anna.tree() == await bert.tree() == {}
        assert not anna.conflicts()


async def test_the_file_is_then_changed_locally(autojump_clock, two, lost):
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/f", b"anna")

        async def write():
            await anna.put("/f", b"newer")

        lost.append(write)
        await anna.come_back()
        assert not lost
        assert await anna.tree() == await bert.tree() == {"/f": b"newer"}
        assert not anna.conflicts()


async def test_the_file_is_then_changed_remotely(autojump_clock, two, lost):
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/f", b"anna\n")

        async def write():
            await bert.put("/f", b"anna\nbert\n")

        lost.append(write)
        await anna.come_back()
        assert not lost
        assert await anna.tree() == await bert.tree()
        assert (await bert.tree(), anna.conflicts()) == ({"/f": b"anna\nbert\n"}, [])


@pytest.mark.parametrize("before", range(1, 5))
async def test_data_of_a_later_disconnection_is_not_mistaken_for_sent(autojump_clock, two, before):
    """Local data versions restart once all changes are reintegrated."""
    async with two() as (anna, bert):
        await anna.leave()
        for number in range(before):
            await anna.put("/f", b"%d" % number)
        await anna.come_back()
        await bert.tree()
        await anna.leave()
        await anna.put("/f", b"anna")
        await bert.put("/f", b"bert")
        await anna.come_back()
        assert sorted((await bert.tree()).values()) == [b"anna", b"bert"]
