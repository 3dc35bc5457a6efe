"""The leader chooses the voters and raises the replica count, without a command."""

import pytest
import trio
from tidefs.fs.messages import meta, raft
from tidefs.fs.messages.maintenance import StartMaintenance, StopMaintenance
from tidefs.fs.messages.replica_count import SetReplicaCount
from tidefs.fs.messages.steering import ListPendingWork
from tidefs.fs.process.config import Duration, Size

from .live import FakeChunkserver, Metaserver, eventually
from .service.alerts import fires
from .steered import SteeredGroup

HOUR_MS = 3_600_000


async def test_the_second_spare_gives_the_group_three_voters(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 1).with_spares(2)
    assert await group.settled() == ([1], [2])
    client = await group.client()
    await client.create("file")
    for server, spares in ((3, []), (4, [4])):
        await group.spare(server)
        assert await group.settled() == ([1, 2, 3], spares)
    await group.members[1].stop(crash=True)
    assert await client.names() == {"file"}


async def test_a_spare_gets_no_vote_before_it_has_kept_up(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 1, promote_after=Duration(HOUR_MS)).start()
    for server in (2, 3):
        await group.spare(server)
    await group.becomes([1], [2, 3])
    await group.agree()
    pending = await fires(await group.client(), "CHANGE_PENDING")
    assert (pending.severity, "once they have kept up" in pending.cause) == ("notice", True)
    assert await group.members_now() == ([1], [2, 3])


async def test_a_chosen_group_of_one_grows_only_on_request(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 1, stays_single=True).with_spares(2, 3)
    assert await group.settled() == ([1], [2, 3])
    await group.ask_leader(raft.ChangeMembers([group.members[n].place for n in (2, 3)], []))
    assert await group.settled() == ([1, 2, 3], [])


async def test_voters_of_one_machine_are_spread(tmp_path, nursery):
    group = SteeredGroup(tmp_path, nursery, 3, lambda server: f"m{max(server, 3)}")
    await group.with_spares(4, 5)
    voters, spares = await group.settled()
    assert (voters[1:], len(spares)) == ([4, 5], 2)


@pytest.mark.full
async def test_a_dead_voter_is_replaced_and_returns_as_a_spare(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 3, replace_after=Duration(100)).with_spares(4)
    client = await group.client()
    await group.members[1].stop(crash=True)
    await group.becomes([2, 3, 4], [1])
    await client.create("meanwhile")
    await group.members[1].start()
    assert await group.settled() == ([2, 3, 4], [1])
    await group.agree()


@pytest.mark.full
async def test_a_voter_in_maintenance_retains_its_vote(tmp_path, nursery):
    """Member 3 stops later, so its replacement shows that the time is up for member 2 as well."""
    group = await SteeredGroup(tmp_path, nursery, 5, replace_after=Duration(100)).with_spares(6, 7)
    await group.ask_leader(StartMaintenance([2], HOUR_MS))
    for server in (2, 3):
        await group.members[server].stop()

    async def is_replaced():
        return 3 not in (await group.members_now())[0]

    await eventually(is_replaced)
    assert 2 in (await group.settled())[0]
    await group.ask_leader(StopMaintenance([2]))
    await group.becomes([1, 4, 5, 6, 7], [2, 3])


@pytest.mark.full
async def test_an_addition_outlives_its_command_and_its_leader(tmp_path, nursery):
    group = await SteeredGroup(tmp_path, nursery, 3).start()
    new = [await group.newcomer(server) for server in (4, 5)]
    await new[1].stop()
    async with trio.open_nursery() as command:
        command.start_soon(group.ask_leader, raft.ChangeMembers([one.place for one in new], []))
        await group.becomes([1, 2, 3], [4, 5])
        command.cancel_scope.cancel()
    await (await group.leader()).stop(crash=True)
    blocked = await fires(await group.client(), "CHANGE_BLOCKED")
    assert (blocked.severity, "start it" in blocked.remedy) == ("warning", True)
    await new[1].start()
    await group.becomes([1, 2, 3, 4, 5], [])


async def settled_count(client, chunkservers):
    """The replica count once the leader knows all chunkservers, and has nothing left to do."""

    async def is_idle():
        servers = (await client.call(meta.GetStatus())).servers
        works = (await client.call(ListPendingWork())).works
        return sum(server.state == "up" for server in servers) == chunkservers and not works

    await eventually(is_idle)
    return (await client.call(meta.GetStatus())).replicas_wanted


async def reaches(client, replicas):
    async def is_reached():
        return (await client.call(meta.GetStatus())).replicas_wanted == replicas

    await eventually(is_reached)


async def test_the_replica_count_rises_with_the_machines_and_never_falls(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, replicas=1, raises_replicas=True).start()
    client = await server.client()
    started = []
    for number, (host, replicas) in enumerate(zip("aabcd", (1, 1, 2, 3, 3), strict=True), 11):
        started.append(await FakeChunkserver(server, number, host).start())
        await reaches(client, replicas)
        assert await settled_count(client, len(started)) == replicas
    for chunkserver in started[1:]:
        chunkserver.stop()
    assert await settled_count(client, 1) == 3


@pytest.mark.parametrize("given", ["at the creation", "later"])
async def test_a_given_replica_count_stays(given, tmp_path, nursery):
    is_later = given == "later"
    server = await Metaserver(tmp_path, nursery, replicas=1, raises_replicas=is_later).start()
    client = await server.client()
    await FakeChunkserver(server, 11).start()
    if is_later:
        await client.call(SetReplicaCount(1))
    for number in (12, 13):
        await FakeChunkserver(server, number).start()
    assert await settled_count(client, 3) == 1


@pytest.mark.parametrize("roomy", [0, 1], ids=["all are full", "only the old machine has space"])
async def test_the_replica_count_waits_for_space(roomy, tmp_path, nursery):
    server = await Metaserver(
        tmp_path, nursery, replicas=1, raises_replicas=True, move_rate=Size(0)
    ).start()
    client = await server.client()
    old, new = FakeChunkserver(server, 11), FakeChunkserver(server, 12)
    await old.start()
    inode = await client.create("file")
    (place,) = await client.layout(inode, write=True)
    old.write(place)
    await client.commit(inode, [place], 60 << 20, base=1)
    space = new.free_bytes
    for chunkserver in (old, new)[roomy:]:
        chunkserver.free_bytes = 1 << 20
    old.stop()
    for chunkserver in (old, new):
        await chunkserver.start()
    assert await settled_count(client, 2) == 1
    new.free_bytes = space
    await reaches(client, 2)
