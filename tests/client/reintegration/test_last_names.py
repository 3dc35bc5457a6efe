"""Names are added, removed and replaced on several machines: no file loses its last name
unintentionally."""

import pytest
import trio
from tidefs.client.coda.disconnected.conflicts import Kind as Why
from tidefs.client.coda.reintegration.channel import Channel
from tidefs.client.coda.tree.records import Doubt, request_of
from tidefs.fs.errors import TideError
from tidefs.fs.messages.meta import Rename, RenameFlags
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.client.reintegration.interference import Calls
from tidefs.tests.client.reintegration.merge_table import play


@pytest.fixture(params=["in batches", "one by one"])
def sending(request, monkeypatch):
    if request.param == "one by one":
        monkeypatch.setattr("tidefs.client.coda.reintegration.sender.UNITS_MAX", 1)


async def test_a_file_stays_if_each_machine_removes_another_name_of_it(
    autojump_clock, two, sending
):
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.link("/f", "/g")
        await anna.leave()
        await bert.leave()
        await anna.remove("/f")
        await bert.remove("/g")
        await anna.come_back()
        assert await anna.tree() == {"/g": b"old"}
        await bert.come_back()
        assert await anna.tree() == await bert.tree() == {"/g": b"old"}
        (conflict,) = bert.conflicts()
        assert conflict.path == "/g"


async def test_a_file_stays_if_one_name_is_removed_and_the_other_one_replaced(
    autojump_clock, two, sending
):
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.link("/f", "/g")
        await anna.leave()
        await bert.leave()
        await anna.remove("/f")
        await bert.put("/new", b"bert")
        await bert.move("/new", "/g")
        await anna.come_back()
        await bert.come_back()
        found = await anna.tree()
        assert sorted(found.values()) == [b"bert", b"old"]
        assert await bert.tree() == found


async def test_a_file_is_deleted_if_all_its_names_are_removed_on_different_machines(
    autojump_clock, two, sending
):
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.link("/f", "/g")
        await anna.leave()
        await bert.leave()
        await anna.remove("/f")
        await bert.remove("/f")
        await bert.remove("/g")
        await anna.come_back()
        await bert.come_back()
        assert await anna.tree() == await bert.tree() == {}
        assert not bert.conflicts()


@pytest.mark.parametrize("way", ["removed", "replaced"])
async def test_writes_to_an_open_file_without_a_name_are_discarded(autojump_clock, two, way):
    """The reply to the removal was lost, and the file is later closed offline."""
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.put("/g", b"new")
        file = await anna.user.open((b"f",))
        await anna.leave()
        emulated = anna.servers._emulated
        anna.servers._emulated = lambda request, _=None, data=(): emulated(request, Doubt(), data)
        await (anna.remove("/f") if way == "removed" else anna.move("/g", "/f"))
        del anna.servers._emulated
        ((_, change),) = anna.local.log.all()
        await bert.remote.call(request_of(change))
        await anna.come_back()
        await file.write(0, b"more")
        await anna.leave()
        await file.close()
        await anna.come_back()
        assert not anna.conflicts()
        assert await bert.tree() == ({"/g": b"new"} if way == "removed" else {"/f": b"new"})


async def test_a_file_preserved_despite_a_local_removal_is_not_replaced_later(autojump_clock, two):
    """The directory is unchanged on the servers, so nothing else shows that the name is taken."""
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.leave()
        await anna.remove("/f")
        await anna.put("/f", b"first")
        await anna.link("/f", "/g")  # keeps the file in the log
        await anna.put("/new", b"second")
        await anna.move("/new", "/f")
        await bert.put("/f", b"bert")
        await anna.come_back()
        tree = await bert.tree()
        assert tree["/f"] == b"bert"
        assert sorted(tree.values()) == [b"bert", b"first", b"second"]
        assert await anna.tree() == tree


async def test_a_new_remote_file_is_not_replaced_by_a_later_batch(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.put("/w", b"w")
        await anna.leave()
        await anna.put("/first", b"first")
        await anna.put("/w", b"anna's w")  # sent separately, so there are two batches
        await anna.link("/f", "/g")
        await anna.put("/new", b"anna")
        await anna.move("/new", "/g")
        await bert.put("/g", b"bert")
        await bert.put("/w", b"bert's w")
        await anna.come_back()
        found = await bert.tree()
        assert found["/g"] == b"bert"
        assert b"anna" in found.values()


@pytest.mark.parametrize("way", ["link", "move"])
async def test_a_refused_change_does_not_let_its_batch_replace_a_new_file(
    autojump_clock, two, monkeypatch, way
):
    """Bert takes a name after Anna has checked her batch. The servers would refuse her change that
    creates the name, and still apply her rename onto the name."""
    send = Channel.send

    async def send_after_bert(self, run, staged):
        monkeypatch.setattr(Channel, "send", send)
        await bert.put("/g", b"bert")
        await send(self, run, staged)

    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.leave()
        await play(anna, [(way, "/f", "/g"), ("put", "/n", b"anna"), ("move", "/n", "/g")])
        monkeypatch.setattr(Channel, "send", send_after_bert)
        await anna.come_back()
        assert Channel.send is send, "no batch was prepared"
        found = await bert.tree()
        assert found["/g"] == b"bert"
        assert b"anna" in found.values()
        assert await anna.tree() == found


MINE = {
    "another name, replaced": [("link", "/f", "/g"), ("put", "/n", b"anna"), ("move", "/n", "/g")],
    "another name instead": [("link", "/f", "/g"), ("remove", "/f")],
    "a new file with another name instead": [
        ("put", "/n", b"anna"),
        ("link", "/n", "/g"),
        ("remove", "/n"),
    ],
    "a backup by another name": [
        ("link", "/f", "/g"),
        ("put", "/n", b"anna"),
        ("move", "/n", "/f"),
    ],
}


async def meet(mine, moment):
    """Bert renames his file after ``moment`` requests of Anna's reintegration. Return whether the
    reintegration sent that many."""
    cluster = FakeCluster(moment)
    cluster.calls = Calls()
    async with laptops("anna", "bert", cluster=cluster) as (anna, bert):
        await anna.put("/f", b"old")
        await bert.put("/bert", b"bert")
        await anna.leave()
        await play(anna, mine)
        wanted = set((await anna.tree()).values())

        async def move():
            await cluster.calls.there.wait()
            try:
                await bert.remote.call(Rename(1, b"bert", 1, b"g", RenameFlags.NOREPLACE))
            except TideError:
                return  # the name was already taken

        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            cluster.calls.left = moment
            await anna.come_back()
            is_met = cluster.calls.there.is_set()
            cluster.calls.there.set()
        found = await anna.tree()
        assert wanted | {b"bert"} <= set(found.values()), (moment, found, anna.conflicts())
        assert Why.UPDATE_REMOVE not in [one.kind for one in anna.conflicts()], moment
        return is_met


@pytest.mark.parametrize("mine", MINE)
async def test_no_bytes_are_lost_when_others_take_a_name(autojump_clock, sending, mine):
    moment = 1
    while await meet(MINE[mine], moment):
        moment += 1
    assert moment > 2
