"""Volumes on a running leader: replica counts, space, and background deletion."""

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, GIB, MIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.volumes import (
    CreateVolume,
    ListVolumes,
    MountVolume,
    RemoveVolume,
    Settings,
    SetVolume,
)

from .live import TIMEOUT_S, Metaserver, eventually, until
from .placing import base_of, chunkservers, numbers, refused, write


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def volume(client, name, **settings):
    request = CreateVolume(name, 1, name.encode(), 0o755, 0, 0, Settings(**settings))
    return (await client.change(request)).root


async def write_file(client, servers, parent, name="file", size=1 * MIB, **options):
    inode = await client.create(name, parent=parent, **options)
    (place,) = await client.layout(inode, write=True)
    write(servers, place)
    await client.commit(inode, [place], size, base=await base_of(client, inode))
    return inode, place


def holding(servers, place):
    return sum(place.handle in one.chunks for one in servers)


async def test_volume_sets_the_replica_count(server):
    servers = await chunkservers(server, 4)
    client = await server.client()
    single = await volume(client, "single", copies=1)
    _, other = await write_file(client, servers, 1)
    inode, place = await write_file(client, servers, single)
    assert (len(numbers(place)), len(numbers(other))) == (1, 3)
    await client.change(SetVolume(single, Settings(copies=4)))
    await until(lambda: holding(servers, place) == 4)
    await client.layout(inode, write=True)
    await client.change(SetVolume(single, Settings(copies=2)))
    await until(lambda: holding(servers, place) == 2)
    (granted,) = await client.layout(inode, write=True)
    assert len(numbers(granted)) == 2
    assert holding(servers, other) == 3


async def test_space_is_that_of_the_volume(server):
    servers = await chunkservers(server, 3)
    client = await server.client()
    work = await volume(client, "work", bytes_max=3 * MIB, inodes_max=10, copies=1)
    inode, _ = await write_file(client, servers, work)
    assert await client.call(meta.GetSpace(inode)) == meta.Space(
        3 * MIB, 2 * MIB, 2, 8, True, quota_free_bytes=2 * MIB
    )
    assert await client.call(meta.GetSpace()) == meta.Space(20 * GIB, 10 * GIB - CHUNK_BYTES, 1)
    await client.change(SetVolume(work, Settings(bytes_max=1 * MIB)))
    assert (await client.call(meta.GetSpace(work))).free_bytes == 0
    other = await client.create("other", parent=work)
    await refused(Code.OVER_QUOTA, client.layout(other, write=True))


async def full_of_what_is_deleted(server):
    """Create a volume with quota for one file, which a deleted but open file uses up."""
    client = await server.client()
    work = await volume(client, "work", inodes_max=2)
    old = await client.create("old", parent=work, opened=True)
    await client.change(meta.Unlink(work, b"old"))
    client.sequence += 1
    return client, work, old


async def outcome_of(client, request):
    """Resend the last mutation, and return its error code or None."""
    try:
        await client.change(request, sequence=client.sequence)
    except TideError as error:
        return error.code
    return None


def create(parent, name):
    return meta.Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, True, False)


async def test_recently_deleted_file_frees_quota(server):
    client, work, old = await full_of_what_is_deleted(server)
    new = create(work, b"new")
    assert await outcome_of(client, new) is Code.BUSY
    await client.call(meta.Release([old]))
    outcomes = [Code.BUSY]
    while outcomes[-1] is Code.BUSY:
        outcomes.append(await outcome_of(client, new))
    assert outcomes[-1] is None
    await refused(Code.OVER_QUOTA, client.create("more", parent=work))


async def test_layout_is_granted_while_space_is_being_freed(server):
    servers = await chunkservers(server, 1)
    client = await server.client()
    work = await volume(client, "work", bytes_max=1 * MIB, copies=1)
    await write_file(client, servers, work, opened=True)
    new = await client.create("new", parent=work)
    await refused(Code.OVER_QUOTA, client.layout(new, write=True))
    await client.change(meta.Unlink(work, b"file"))
    await client.layout(new, write=True)


async def test_deleted_open_file_delays_a_refusal_only_briefly(server):
    client, work, _ = await full_of_what_is_deleted(server)
    outcomes = [Code.BUSY]
    with trio.fail_after(TIMEOUT_S):
        while outcomes[-1] is Code.BUSY:
            outcomes.append(await outcome_of(client, create(work, b"new")))
    assert len(outcomes) > 2
    assert outcomes[-1] is Code.OVER_QUOTA


async def test_removed_volume_is_deleted_except_for_open_files_and_inner_volumes(server):
    client = await server.client()
    work = await volume(client, "work")
    for directory in ("a", "b"):
        made = meta.MakeDirectory(work, directory.encode(), 0o755, 0, 0)
        number = (await client.change(made)).attributes.inode
        for file in range(70):
            await client.create(str(file), parent=number)
    opened = await client.create("opened", parent=number, opened=True)
    inner = await volume(client, "inner")
    await client.create("kept", parent=inner)
    await client.change(MountVolume(inner, number, b"inner"))
    await refused(Code.NOT_EMPTY, client.change(RemoveVolume(work)))
    await client.change(RemoveVolume(work, force=True))

    async def left():
        volumes = (await client.call(ListVolumes())).volumes
        return {one.name: (one.inodes, one.parent) for one in volumes}

    async def only_what_is_open():
        return (await left()).get("work") == (1, 0)

    await eventually(only_what_is_open)
    assert (await left())["inner"] == (2, 0)
    await client.call(meta.GetAttributes(opened))
    await client.call(meta.Release([opened]))

    async def gone():
        return "work" not in await left()

    await eventually(gone)


async def test_new_leader_continues_deleting_a_removed_volume(server):
    client = await server.client()
    work = await volume(client, "work")
    for file in range(300):
        await client.create(str(file), parent=work)
    await client.change(RemoveVolume(work, force=True))
    await server.stop(crash=True)
    await server.start()
    await client.resume()

    async def gone():
        return len((await client.call(ListVolumes())).volumes) == 1

    await eventually(gone)
