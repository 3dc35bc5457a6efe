"""Layouts and write grants, with fake chunkservers."""

import pytest
import trio
from tidefs.chunkserver.storage.chunk_format import HEADER_OFFSET
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, GIB, MIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.chunk import CopyChunk, DeleteChunks, ReportBad, SetVersion
from tidefs.fs.messages.modlog import BeginLog, Reintegrate
from tidefs.fs.process.config import Duration

from ..live import FakeChunkserver, FakeReplica, Metaserver, eventually, until
from ..placing import again, base_of, chunkservers, numbers, refused, write, written_file


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


# --- chunks that do not exist yet ----------------------------------------------------------------


async def test_a_missing_chunk_is_reserved_on_distinct_servers(server):
    await chunkservers(server, 5)
    client = await server.client()
    inode = await client.create("file")
    places = await client.layout(inode, 0, 3, write=True)
    assert [place.index for place in places] == [0, 1, 2]
    assert len({place.handle for place in places}) == 3
    assert len({place.version for place in places}) == 3
    for place in places:
        assert place.fresh
        assert len(numbers(place)) == 3
    assert await client.layout(inode, 0, 3) == [], "to a reader they are holes"
    assert await client.layout(inode, 0, 3, write=True) == places


async def test_a_committed_chunk_is_read_where_it_was_written(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    (found,) = await client.layout(inode)
    assert (found.handle, found.version, found.fresh) == (place.handle, place.version, False)
    assert numbers(found) == {11, 12, 13}
    (again,) = await client.layout(inode, write=True)
    assert (again.version, again.fresh) == (place.version, False)
    assert not any(one.asked for one in servers), "the grant of the reservation is still good"


async def test_too_few_servers_is_retryable_and_no_space_is_final(server):
    await chunkservers(server, 1)
    client = await server.client()
    inode = await client.create("file")
    error = await refused(Code.UNAVAILABLE, client.layout(inode, write=True))
    assert "1 chunkservers are up, a write needs 2" in error.detail
    assert error.retryable
    full = FakeChunkserver(server, 20)
    full.free_bytes = 1
    await full.start()
    error = await refused(Code.NO_SPACE, client.layout(inode, write=True))
    assert "1 of 2 chunkservers have space" in error.detail


async def test_the_minimum_is_enough_while_fewer_are_up(server):
    await chunkservers(server, 2)
    client = await server.client()
    inode = await client.create("file")
    (place,) = await client.layout(inode, write=True)
    assert len(place.replicas) == 2


async def test_a_server_without_space_gets_no_new_chunks(server):
    await chunkservers(server, 3)
    full = FakeChunkserver(server, 20)
    full.free_bytes = 10 * MIB
    await full.start()
    client = await server.client()
    inode = await client.create("file")
    for place in await client.layout(inode, 0, 20, write=True):
        assert 20 not in numbers(place)


async def test_distinct_hosts_are_preferred(server):
    for number, host in [(1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "c")]:
        await FakeChunkserver(server, number, host).start()
    client = await server.client()
    inode = await client.create("file")
    for place in await client.layout(inode, 0, 20, write=True):
        assert {replica.host for replica in place.replicas} == {"a", "b", "c"}


# --- grants of chunks that exist -----------------------------------------------------------------


async def test_restarted_metaserver_issues_a_new_grant(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await server.stop(crash=True)
    await server.start()
    servers = [await again(server, one) for one in servers]
    await client.resume()
    (found,) = await client.layout(inode, write=True)
    assert found.version > place.version
    assert found.handle == place.handle
    assert {one.chunks[place.handle].version for one in servers} == {found.version}
    await server.stop(crash=True)
    await server.start()
    servers = [await again(server, one) for one in servers]
    (read,) = await (await server.client()).layout(inode)
    assert read.version == found.version, "the grant was logged before it was given out"


async def test_a_new_leader_reports_space_only_when_its_chunkservers_have_registered(
    server, nursery
):
    servers = await chunkservers(server)
    client, _inode, _place = await written_file(server, servers)
    before, answers = await client.call(meta.GetSpace()), []
    await server.stop(crash=True)
    await server.start()
    await client.resume()

    async def ask():
        answers.append(await client.call(meta.GetSpace()))

    nursery.start_soon(ask)
    for one in servers:
        await client.call(meta.GetAttributes(1))
        await again(server, one)
    await until(lambda: answers)
    assert answers == [before]


async def test_grant_after_a_restart_waits_for_known_chunkservers(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await server.stop(crash=True)
    await server.start()
    await client.resume()
    found = []

    async def ask():
        found.extend(await client.layout(inode, write=True))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        for one in servers:
            await again(server, one)
    assert numbers(found[0]) == {11, 12, 13}
    assert found[0].version > place.version


async def test_synced_writes_of_a_lost_client_become_visible(tmp_path, nursery):
    """The client overwrote and synced a file without reporting it. The leader is lost too."""
    server = await Metaserver(tmp_path, nursery, session_lease=Duration(400)).start()
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    log = await client.change(BeginLog(0))
    await client.change(Reintegrate(log.log, 1, [], [inode]))
    before = (await client.call(meta.GetAttributes(inode))).attributes.data_version
    await server.stop(crash=True)
    await server.start()
    servers = [await again(server, one) for one in servers]
    reader = await server.connect()

    async def is_new():
        return (await reader.call(meta.GetAttributes(inode))).attributes.data_version > before

    await eventually(is_new)
    (found,) = (await reader.call(meta.GetLayout(inode, 0, 1, False))).chunks
    assert found.version > place.version, "what it may still write is refused"


async def test_concurrent_requests_share_a_grant(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await client.call(meta.ReportFailure(place.handle, place.version, []))
    gate = trio.Event()
    for one in servers:
        one.gate = gate
    found = []

    async def ask():
        found.extend(await client.layout(inode, write=True))

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(ask)
        await until(lambda: all(one.asked for one in servers))
        gate.set()
    assert len({place.version for place in found}) == 1
    assert all([*map(type, one.asked)].count(SetVersion) == 1 for one in servers)


async def test_a_failed_replica_is_left_out_of_the_next_grant(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await client.call(meta.ReportFailure(place.handle, place.version, [12]))
    (found,) = await client.layout(inode, write=True)
    assert found.version > place.version
    assert numbers(found) == {11, 13}
    assert servers[1].chunks[place.handle].version == place.version, "it is stale now"
    await client.call(meta.ReportFailure(place.handle, place.version, [11]))
    assert await client.layout(inode, write=True) == [found], "a late report changes nothing"


async def test_write_failure_caused_by_a_copy_is_not_blamed_on_the_replica(server):
    """Otherwise the replica would miss the next writes and be copied again, endlessly."""
    servers = await chunkservers(server, 4)
    client, inode, place = await written_file(server, servers)
    lost, other = (one for one in servers if one.number in [r.server for r in place.replicas[:2]])
    lost.stop()
    await until(lambda: sum(place.handle in one.chunks for one in servers) == 4)
    await client.call(meta.ReportFailure(place.handle, place.version, [other.number]))
    (granted,) = await client.layout(inode, write=True)
    assert numbers(granted) == {11, 12, 13, 14} - {lost.number}


async def test_no_write_uses_a_version_that_an_excluded_server_may_have(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await client.call(meta.ReportFailure(place.handle, place.version, []))
    servers[1].unheard = {SetVersion}
    (found,) = await client.layout(inode, write=True)
    assert numbers(found) == {11, 13}
    assert place.version < servers[1].chunks[place.handle].version < found.version
    assert servers[0].chunks[place.handle].version == found.version


async def test_chunk_that_was_never_created_is_placed_again(server):
    servers = await chunkservers(server, 4)
    client = await server.client()
    inode = await client.create("file")
    (place,) = await client.layout(inode, write=True)
    failed = place.replicas[0].server
    await client.call(meta.ReportFailure(place.handle, place.version, [failed]))
    (found,) = await client.layout(inode, write=True)
    assert found.fresh
    assert found.version > place.version
    assert len(found.replicas) == 3
    assert failed not in numbers(found) or len(servers) == 3


async def test_failed_server_is_used_if_there_is_no_other(server):
    servers = await chunkservers(server, 2)
    client, inode, place = await written_file(server, servers)
    await client.call(meta.ReportFailure(place.handle, place.version, [12]))
    (found,) = await client.layout(inode, write=True)
    assert numbers(found) == {11, 12}


async def test_chunk_with_too_few_replicas_is_copied_before_a_grant(server):
    servers = await chunkservers(server, 4)
    client, inode, place = await written_file(server, servers)
    held = [one for one in servers if one.number in numbers(place)]
    (spare,) = [one for one in servers if one.number not in numbers(place)]
    for one in held[1:]:
        one.stop()
    await until(lambda: held[1].peer.closed)

    async def enough():
        found = await client.call(meta.GetStatus())
        return sum(s.state == "up" for s in found.servers) == 2

    await eventually(enough)
    (found,) = await client.layout(inode, write=True)
    assert numbers(found) == {held[0].number, spare.number}
    assert spare.chunks[place.handle].version == found.version


async def test_chunk_below_the_replica_minimum_is_readable_but_not_writable(server):
    servers = await chunkservers(server)
    client, inode, _place = await written_file(server, servers)
    for one in servers[1:]:
        one.stop()

    async def alone():
        return [numbers(place) for place in await client.layout(inode)] == [{11}]

    await eventually(alone)
    await refused(Code.UNAVAILABLE, client.layout(inode, write=True))
    servers[0].stop()

    async def nobody():
        return not (await client.layout(inode))[0].replicas

    await eventually(nobody)


async def test_a_stale_replica_is_never_read(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    servers[2].stop()
    await until(lambda: servers[2].peer.closed)
    await client.call(meta.ReportFailure(place.handle, place.version, [13]))
    await client.layout(inode, write=True)
    late = FakeChunkserver(server, 13)
    late.chunks = servers[2].chunks
    await late.start()
    (read,) = await client.layout(inode)
    assert numbers(read) == {11, 12}


async def test_pending_truncation_is_applied_before_data_beyond_it_is_read(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await client.change(meta.SetAttributes(inode, size=1000))
    (found,) = await client.layout(inode)
    assert found.version == place.version
    assert not any(one.asked for one in servers), "what is left may be read as it is"
    await client.change(meta.SetAttributes(inode, size=2000))
    (found,) = await client.layout(inode)
    assert found.version > place.version
    for one in servers:
        assert [r.cut for r in one.asked if isinstance(r, SetVersion)] == [1000]
    (again,) = await client.layout(inode, write=True)
    assert again.version == found.version
    with pytest.raises(TideError) as caught:
        await client.commit(inode, [place], MIB)
    assert caught.value.code is Code.LAYOUT_CHANGED


async def test_failed_truncation_leaves_no_readable_replica(server):
    servers = await chunkservers(server)
    client, inode, _ = await written_file(server, servers)
    await client.change(meta.SetAttributes(inode, size=1000))
    await client.change(meta.SetAttributes(inode, size=2000))
    for one in servers:
        one.failing = {SetVersion}
    (found,) = await client.layout(inode)
    assert found.replicas == []


# --- repair and garbage --------------------------------------------------------------------------


async def test_lost_replica_is_recreated_on_another_server(server):
    servers = await chunkservers(server, 4)
    client, inode, place = await written_file(server, servers)
    (spare,) = [one for one in servers if one.number not in numbers(place)]
    (lost,) = [one for one in servers if one.number == place.replicas[0].server]
    lost.stop()
    await until(lambda: place.handle in spare.chunks)

    async def healthy():
        found = await client.call(meta.GetStatus())
        return found.chunks_missing_copies == 0

    await eventually(healthy)
    (read,) = await client.layout(inode)
    assert len(read.replicas) == 3
    assert lost.number not in numbers(read)
    (found,) = await client.layout(inode, write=True)
    assert numbers(found) == numbers(read)


async def test_nothing_is_copied_while_a_server_is_only_restarted(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, repair_after=Duration(60_000)).start()
    servers = await chunkservers(server, 4)
    client, _inode, place = await written_file(server, servers)
    held = [one for one in servers if one.number in numbers(place)]
    held[0].stop()

    async def missed():
        return (await client.call(meta.GetStatus())).chunks_missing_copies == 1

    await eventually(missed)
    await again(server, held[0])

    async def healthy():
        return (await client.call(meta.GetStatus())).chunks_missing_copies == 0

    await eventually(healthy)
    assert not any(isinstance(r, CopyChunk) for one in servers for r in one.asked)


async def test_a_missing_chunk_file_is_not_reported_as_a_block(server):
    servers = await chunkservers(server)
    client, _, place = await written_file(server, servers)
    await servers[1].peer.call(ReportBad(place.handle, place.version, HEADER_OFFSET))
    problems = " ".join((await client.call(meta.GetStatus())).problems)
    assert ("is missing" in problems, "offset" in problems) == (True, False)


async def test_damaged_replica_is_replaced_and_reported(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    bad = servers[1]
    await bad.peer.call(ReportBad(place.handle, place.version, 65536))
    (read,) = await client.layout(inode)
    assert bad.number not in numbers(read)
    found = await client.call(meta.GetStatus())
    assert any("bad block" in problem and "offset 65536" in problem for problem in found.problems)
    await until(lambda: any(isinstance(r, CopyChunk) for r in bad.asked))

    async def whole():
        return bad.number in numbers((await client.layout(inode))[0])

    await eventually(whole)
    assert not any(isinstance(r, DeleteChunks) for r in bad.asked), (
        "what is there stays until the new copy is complete: the source may be damaged too"
    )
    found = await client.call(meta.GetStatus())
    assert any("has been replaced" in problem for problem in found.problems)


async def test_only_replica_is_read_even_if_damaged(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, replicas=1).start()
    servers = await chunkservers(server, 1)
    client, inode, place = await written_file(server, servers)
    await servers[0].peer.call(ReportBad(place.handle, place.version, 0))
    (read,) = await client.layout(inode)
    assert numbers(read) == {11}


async def test_unclean_replica_is_not_used_while_a_clean_one_may_return(server):
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    for one in servers[:2]:
        one.stop()
    await until(lambda: servers[0].peer.closed and servers[1].peer.closed)
    servers[2].chunks[place.handle].clean = False
    await servers[2].report()
    unclean = await again(server, servers[2])

    assert not unclean.peer.closed
    assert numbers((await client.layout(inode))[0]) == set()
    await again(server, servers[0])

    async def clean():
        return numbers((await client.layout(inode))[0]) == {servers[0].number}

    await eventually(clean)


async def test_chunks_of_a_removed_file_are_deleted_at_once(server):
    servers = await chunkservers(server)
    client, _, place = await written_file(server, servers)
    await client.change(meta.Unlink(1, b"file"))
    await until(lambda: all(place.handle not in one.chunks for one in servers))


async def test_unknown_chunk_is_deleted_after_the_grace_period(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, garbage_grace=Duration(1)).start()
    servers = await chunkservers(server)
    client, _, place = await written_file(server, servers)
    inode = await client.create("other")
    (reserved,) = await client.layout(inode, write=True)
    write(servers, reserved)
    servers[0].chunks[999_999] = FakeReplica(5)
    for one in servers:
        await one.report()
    await until(lambda: 999_999 not in servers[0].chunks)
    for one in servers:
        assert {place.handle, reserved.handle} <= set(one.chunks)
    await client.call(meta.CloseSession(client.session))
    await until(lambda: all(reserved.handle not in one.chunks for one in servers))


async def test_a_silent_chunkserver_is_down(server):
    one = FakeChunkserver(server, 11)
    await one.start()
    client = await server.client()
    found = await client.call(meta.GetStatus())
    assert [s.state for s in found.servers] == ["leader", "up"]
    one.silent = True

    async def down():
        found = await client.call(meta.GetStatus())
        return found.servers[1].state == "down" and any(
            "is down for" in problem for problem in found.problems
        )

    await eventually(down)


async def test_space_is_reported_in_bytes_of_one_replica(server):
    await chunkservers(server, 3)
    client = await server.client()
    space = await client.call(meta.GetSpace())
    assert (space.total_bytes, space.free_bytes) == (20 * GIB, 10 * GIB - CHUNK_BYTES)


# --- chunks that were never synced, when machines lose power -------------------------------------


async def lost_chunk(server):
    """Commit a chunk, then restart all its servers without it."""
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    for one in servers:
        one.stop()
        one.chunks.clear()
        await until(lambda one=one: one.peer.closed)
    return client, inode, place, [await again(server, one) for one in servers]


async def test_lost_chunk_cannot_be_read_and_status_reports_it(server):
    client, inode, _, _ = await lost_chunk(server)
    error = await refused(Code.DEVICE_ERROR, client.layout(inode))
    assert "its data is lost" in error.detail

    async def told():
        found = await client.call(meta.GetStatus())
        return any(f"is lost (files with inode {inode})" in p for p in found.problems)

    await eventually(told)


async def test_lost_chunk_is_recreated_by_a_writer(server):
    client, inode, place, servers = await lost_chunk(server)
    (found,) = await client.layout(inode, write=True)
    assert (found.handle, found.fresh) == (place.handle, True)
    assert found.version > place.version
    assert len(found.replicas) == 3
    write(servers, found)
    await client.commit(inode, [found], MIB)
    (read,) = await client.layout(inode)
    assert read.version == found.version
    assert len(read.replicas) == 3
    assert not (await client.layout(inode, write=True))[0].fresh


async def test_chunk_is_not_lost_while_a_server_is_down(server):
    client, inode, _, servers = await lost_chunk(server)
    servers[0].stop()

    async def waits():
        try:
            return (await client.layout(inode))[0].replicas == []
        except TideError:
            return False

    await eventually(waits)
    await refused(Code.UNAVAILABLE, client.layout(inode, write=True))


async def test_chunk_created_after_the_report_is_found(server):
    """The chunk's servers registered again between the grant and the first write."""
    servers = await chunkservers(server)
    client = await server.client()
    inode = await client.create("file")
    (place,) = await client.layout(inode, write=True)
    servers = [await again(server, one) for one in servers]
    write(servers, place)
    await client.commit(inode, [place], MIB, base=await base_of(client, inode))

    async def everywhere():
        return numbers((await client.layout(inode))[0]) == {11, 12, 13}

    await eventually(everywhere)


async def untold_chunk(server):
    """Commit a chunk that its servers have not reported, because the leader's queries failed."""
    servers = await chunkservers(server)
    client = await server.client()
    inode = await client.create("file")
    (place,) = await client.layout(inode, write=True)
    servers = [await again(server, one) for one in servers]
    write(servers, place)
    for one in servers:
        one.failing = {SetVersion}
    await client.commit(inode, [place], MIB, base=await base_of(client, inode))
    for one in servers:
        await until(lambda one=one: one.asked)
    return client, inode, servers


async def test_unreported_chunk_is_found_by_a_writer(server):
    client, inode, servers = await untold_chunk(server)
    for one in servers:
        one.failing = set()
    (found,) = await client.layout(inode, write=True)
    assert (numbers(found), found.fresh) == ({11, 12, 13}, False)


async def test_chunk_is_not_lost_until_every_server_confirms_it(server):
    client, inode, servers = await untold_chunk(server)
    servers[0].chunks.clear()
    servers[0].failing = set()
    await refused(Code.UNAVAILABLE, client.layout(inode, write=True))
    (found,) = await client.layout(inode)
    assert found.replicas == []
    for one in servers:
        one.failing = set()
    (found,) = await client.layout(inode)
    assert numbers(found) == {12, 13}
