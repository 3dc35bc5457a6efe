"""The leader retires a machine, or refuses with the reason."""

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.chunkservers import ListChunkservers
from tidefs.fs.messages.steering import Dismiss, ListPendingWork, OfferSpare, RetireMachine
from tidefs.fs.process.config import Duration
from tidefs.fs.process.retirement import RETIRED_MARK

from .live import FakeChunkserver, Metaserver, eventually, until
from .service.alerts import fires
from .steered import SteeredGroup


async def refusal(call, request, code):
    with pytest.raises(TideError) as caught:
        await call(request)
    assert caught.value.code is code, caught.value
    return caught.value.detail


@pytest.mark.full
@pytest.mark.parametrize("which", ["the leader", "a follower", "a spare", "a dead voter"])
async def test_a_machine_leaves_and_the_group_retains_three_voters(which, tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 3).with_spares(4)
    client = await group.client()
    await client.create("file")
    leader = await group.leader()
    chosen = {"the leader": leader, "a spare": group.members[4]}
    leaving = chosen.get(which, group.others(leader)[0])
    is_dead = which == "a dead voter"
    if is_dead:
        await leaving.stop(crash=True)
        await group.settled()
    found = await group.ask_leader(RetireMachine(leaving.place.host))
    assert (found.is_up, found.votes) == (not is_dead, which != "a spare")
    await until(lambda: not leaving.running)
    assert await group.settled() == (sorted({1, 2, 3, 4} - {leaving.server}), [])
    assert leaving.disk.exists(RETIRED_MARK) != is_dead
    assert await client.names() == {"file"}


@pytest.mark.full
async def test_the_only_voter_hands_over_to_its_spare(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 1).with_spares(2)
    client = await group.client()
    await client.create("file")
    await group.ask_leader(RetireMachine("m1"))
    await until(lambda: not group.members[1].running)
    assert await group.settled() == ([2], [])
    assert await client.names() == {"file"}


@pytest.mark.full
async def test_the_next_leader_completes_a_retirement(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 3, promote_after=Duration(1_500)).start()
    leader = await group.leader()
    leaving = group.others(leader)[0]
    spare = await group.spare(4)
    await group.settled()
    await group.ask_leader(RetireMachine(leaving.place.host))
    await spare.stop()
    await leader.stop(crash=True)
    await leader.start()
    blocked = await fires(await group.client(), "CHANGE_BLOCKED")
    assert f"{leaving.place.host} is being retired: no spare" in blocked.cause
    await spare.start()
    await until(lambda: not leaving.running)
    assert await group.settled() == (sorted({1, 2, 3, 4} - {leaving.server}), [])


async def test_a_retirement_is_undone_while_the_machine_votes(tmp_path, nursery):
    group = SteeredGroup(tmp_path, nursery, 3, promote_after=Duration(3_600_000))
    await group.with_spares(4)
    undo = RetireMachine("m2", undo=True)
    await group.ask_leader(RetireMachine("m2", check_only=True))
    assert "m2 is not being retired" in await refusal(group.ask_leader, undo, Code.INVALID)
    await group.ask_leader(RetireMachine("m2"))
    assert "m2" in [work.machine for work in (await group.ask_leader(ListPendingWork())).works]
    await group.ask_leader(undo)
    assert await group.settled() == ([1, 2, 3], [4])


async def test_a_voter_without_a_successor_and_an_unknown_machine_are_refused(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 3).with_spares()
    said = await refusal(group.ask_leader, RetireMachine("m2"), Code.IN_USE)
    assert "no other machine has a spare" in said
    assert "`tidefs invite" in said
    said = await refusal(group.ask_leader, RetireMachine("m9"), Code.NO_ENTRY)
    assert said.endswith("machines are m1, m2, m3")
    assert await group.settled() == ([1, 2, 3], [])


async def test_a_client_neither_dismisses_a_member_nor_offers_one(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 1).with_spares(2)
    spare = group.members[2]
    await refusal(spare.ask, Dismiss(), Code.WRONG_ROLE)
    await refusal(group.ask_leader, OfferSpare(spare.place), Code.WRONG_ROLE)
    assert not spare.disk.exists(RETIRED_MARK)


async def storing(tmp_path, nursery, replicas):
    """A file of 60 MiB, with replicas on host11 and perhaps on host12."""
    server = await Metaserver(tmp_path, nursery, replicas=replicas).start()
    client = await server.client()
    chunkservers = [await FakeChunkserver(server, 11 + n).start() for n in range(replicas)]
    inode = await client.create("precious")
    (place,) = await client.layout(inode, write=True)
    for chunkserver in chunkservers:
        chunkserver.write(place)
    await client.commit(inode, [place], 60 << 20, base=1)
    return server, client, chunkservers


async def test_a_machine_that_the_replica_count_needs_is_refused(tmp_path, nursery):
    _, client, _ = await storing(tmp_path, nursery, replicas=2)
    said = await refusal(client.call, RetireMachine("host11"), Code.IN_USE)
    assert "2 replicas of each chunk need 2 machines" in said


async def test_a_dead_machine_with_a_last_replica_is_refused(tmp_path, nursery):
    server, client, (only,) = await storing(tmp_path, nursery, replicas=1)
    await FakeChunkserver(server, 12).start()
    only.stop()
    await fires(client, "CHUNKSERVER_DOWN")
    said = await refusal(client.call, RetireMachine("host11"), Code.IN_USE)
    assert "last replica" in said
    assert "/precious" in said


async def test_a_machine_whose_replicas_fit_nowhere_is_refused(tmp_path, nursery):
    server, client, _ = await storing(tmp_path, nursery, replicas=1)
    small = FakeChunkserver(server, 12)
    small.free_bytes = 1 << 20
    await small.start()
    assert "free" in await refusal(client.call, RetireMachine("host11"), Code.IN_USE)


async def test_an_undone_retirement_ends_the_drain(tmp_path, nursery):
    server, client, _ = await storing(tmp_path, nursery, replicas=1)
    (await FakeChunkserver(server, 12).start()).gate = trio.Event()

    async def is_draining():
        servers = (await client.call(ListChunkservers())).servers
        return any(one.draining for one in servers)

    await client.call(RetireMachine("host11"))
    await eventually(is_draining)
    await client.call(RetireMachine("host11", undo=True))
    assert not await is_draining()
    assert (await client.call(ListPendingWork())).works == []
