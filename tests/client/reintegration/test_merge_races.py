"""Writes by other clients at any moment of a reintegration are not lost."""

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.messages.meta import Open, Publish, Unlink
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.client.reintegration.interference import Calls
from tidefs.tests.client.reintegration.merge_table import F, anew, back_up, play, replace
from tidefs.tests.depth import deep

MINE = {
    "removed": [("remove", F)],
    "replaced": replace(b"anna"),
    "anew": anew(b"anna"),
    "backed up": back_up(b"anna"),
    "written": [("put", F, b"anna")],
}


@pytest.fixture(params=["in batches", "one by one"])
def sending(request, monkeypatch):
    if request.param == "one by one":
        monkeypatch.setattr("tidefs.client.coda.reintegration.sender.UNITS_MAX", 1)


async def meet(mine, moment):
    """Bert writes a file with one request, after ``moment`` requests of Anna's reintegration.
    Return whether the reintegration sent that many."""
    cluster = FakeCluster(moment)
    cluster.calls = Calls()
    async with laptops("anna", "bert", cluster=cluster) as (anna, bert):
        await anna.put(F, b"old")
        inode = (await bert.look(F)).inode
        await anna.leave()
        await play(anna, mine)
        is_written = False

        async def write():
            nonlocal is_written
            await cluster.calls.there.wait()
            try:
                reply = await bert.remote.call(Publish(inode, 0, 4, None, 0), [b"bert"])
            except TideError:
                return  # the file was already removed
            is_written = reply.attributes.links > 0

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            cluster.calls.left = moment
            await anna.come_back()
            is_met = cluster.calls.there.is_set()
            cluster.calls.there.set()
        bert.vfs.core.metadata.forget([inode])  # the write bypassed Bert's mount
        found = await anna.tree()
        assert not is_written or b"bert" in found.values(), (moment, found)
        if len(mine) > 1:  # otherwise Anna only removed the file, or Bert may have overwritten it
            assert b"anna" in found.values(), (moment, found)
        return is_met


@pytest.mark.parametrize("mine", MINE)
async def test_remote_writes_at_any_moment_are_preserved(autojump_clock, sending, mine):
    moment = 1
    while await meet(MINE[mine], moment):
        moment += 1
    assert moment > 2


async def test_two_machines_reintegrate_concurrently(autojump_clock):
    """Each client holds write leases on inodes that the other client's batch also changes."""
    for seed in range(deep(10)):
        async with laptops("anna", "bert", cluster=FakeCluster(seed)) as (anna, bert):
            await anna.put(F, b"old")
            await anna.leave()
            await bert.leave()
            await anna.put(F, b"anna")
            await anna.put("/new", b"new")
            await bert.chmod(F, 0o600)
            await bert.put("/n", b"bert")
            await bert.link("/n", "/g")
            await bert.remove("/n")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(anna.come_back)
                nursery.start_soon(bert.come_back)
            assert await bert.tree() == {F: b"anna", "/new": b"new", "/g": b"bert"}


async def meet_removal(moment, seed):
    """Bert has the file open, and removes it after ``moment`` requests. Return whether the
    reintegration sent that many."""
    cluster = FakeCluster(seed)
    cluster.calls = Calls()
    async with laptops("anna", "bert", cluster=cluster) as (anna, bert):
        await anna.put(F, b"old")
        before = await bert.look(F)
        await bert.remote.call(Open(before.inode, 0))
        await anna.leave()
        await anna.put(F, b"anna")
        removed = None

        async def remove():
            nonlocal removed
            await cluster.calls.there.wait()
            removed = (await bert.remote.call(Unlink(1, b"f.txt"))).attributes

        async with trio.open_nursery() as nursery:
            nursery.start_soon(remove)
            cluster.calls.left = moment
            await anna.come_back()
            if not cluster.calls.there.is_set():
                nursery.cancel_scope.cancel()
        if removed is None or removed.data_version == before.data_version:
            assert b"anna" in (await anna.tree()).values(), moment
        return removed is not None


async def test_local_writes_survive_a_remote_removal_at_any_moment(autojump_clock, sending):
    for seed in range(deep(6)):
        moment = 1
        while await meet_removal(moment, seed):
            moment += 1
        assert moment > 2
