"""Request sequences that a short run of the fuzzer may not find."""

from functools import wraps

import trio
from msgspec.structs import replace
from tidefs.fs.errors import Code
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages import chunk, locks, meta, modlog, snapshots
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.replicated_limits import GUARDS_MAX
from tidefs.fs.snapshot_inodes import inode_in
from tidefs.tests.fuzz.cluster import running
from tidefs.tests.fuzz.scene import DATA, USER, Scene, check_state
from tidefs.tests.sim.harness import determinism


def in_scene(test):
    """Run ``test(scene)`` with a client that is limited to one user."""

    def run():
        async def main():
            async with running() as cluster:
                scene = await Scene(cluster, "user", 0).build()
                await test(scene)
                await scene.check_data(scene.owner)
            check_state(cluster.state)

        determinism.run(main, 0)

    run = wraps(test)(run)
    del run.__wrapped__  # pytest would take its parameters
    return run


async def written(scene):
    """A new file of the client, its chunk, and the capability to write the chunk."""
    inode = await scene.client.file(scene.home, b"mine", uid=USER)
    layout = await scene.client.write(inode, DATA)
    return inode, layout.chunks[0], layout.capabilities[0]


async def snapshot(scene):
    return (await scene.owner.call(snapshots.CreateSnapshot(scene.home, b"second"))).number


def clone_of_nothing(place, version, capability, source):
    (found,), (readable,) = source.chunks, source.capabilities
    return chunk.CloneChunk(
        place.handle, version, found.handle, 0, 0, found.replicas, capability, readable
    )


@in_scene
async def test_a_capability_from_before_a_snapshot_is_refused_at_every_version(scene):
    client = scene.client
    inode, place, capability = await written(scene)
    past = inode_in(await snapshot(scene), inode)
    await client.write(inode, b"newer")  # copy-on-write raises the version of the old chunk
    (now,) = (await client.call(meta.GetLayout(past, 0, 1, False))).chunks
    source = await client.call(meta.GetLayout(inode, 0, 1, False))
    assert now.handle == place.handle
    assert now.version > scene.cluster.state.tables.history.floor
    for version in (place.version, now.version, 1 << 62):
        write = chunk.WriteChunk(place.handle, version, 0, True, 0, [], capability=capability)
        for request in (write, clone_of_nothing(place, version, capability, source)):
            for replica in place.replicas:
                outcome = await client.outcome(request, b"x", replica.addresses[0])
                assert outcome is Code.STALE_VERSION
    assert await client.read(past) == {DATA}
    assert await client.read(inode) == {b"newer" + DATA[5:]}


@in_scene
async def test_a_clone_that_is_delayed_past_a_snapshot_is_refused(scene):
    client, outcomes = scene.client, []
    inode, place, capability = await written(scene)
    source = await client.call(meta.GetLayout(scene.files[1], 0, 1, False))
    (address,), other = place.replicas[0].addresses, place.replicas[1]
    request = clone_of_nothing(place, place.version, capability, source)
    silent = ServerAddress(9, "silent", ["tcp:silent:1"])
    request = replace(request, length=1, sources=[silent, other])

    async def clone():
        outcomes.append(await client.outcome(request, address=address))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(clone)
        await trio.sleep(0.1)
        past = inode_in(await snapshot(scene), inode)
        assert not outcomes
    assert outcomes == [Code.STALE_VERSION]
    assert await client.read(past) == {DATA}


@in_scene
async def test_the_chunks_of_a_snapshot_cannot_be_published(scene):
    client = scene.client
    inode, _, _ = await written(scene)
    target = await client.file(scene.home, b"target", uid=USER)
    await client.call(meta.Open(inode, 0))
    await snapshot(scene)
    publish, begun = meta.Publish(target, inode, len(DATA), None, 0), modlog.BeginLog(0)
    unlink = meta.Unlink(scene.home, b"mine")
    batch = modlog.Reintegrate((await client.call(begun)).log, 1, [made(unlink), made(publish)])
    assert await client.outcome(batch) is Code.INVALID
    await client.call(unlink)
    assert await client.outcome(publish) is Code.INVALID


@in_scene
async def test_an_unnamed_file_is_published_across_a_snapshot(scene):
    client, target = scene.client, scene.files[0]
    unnamed = await client.call(meta.CreateUnnamed(scene.home, 0o600, USER, USER, 0, False))
    await client.write(unnamed.attributes.inode, b"whole")
    await snapshot(scene)
    await client.call(meta.Publish(target, unnamed.attributes.inode, 5, None, 0))
    assert await client.read(target) == {b"whole"}


def made(request, time_ns=1):
    return modlog.BatchedChange(request.METHOD, list(to_wire(request)), time_ns)


@in_scene
async def test_hostile_values_are_not_logged(scene):
    client, log = scene.client, (await scene.client.call(modlog.BeginLog(0))).log
    unlink, before = meta.Unlink(scene.home, b"small"), len(scene.cluster.log)
    for request in (
        modlog.Reintegrate(log, 1, [made(unlink, -(1 << 63))]),
        modlog.Reintegrate(log, 1, [made(unlink, 1 << 63)]),
        modlog.Reintegrate(log, 1, [made(meta.SetAttributes(scene.home, size=-1))]),
        modlog.Reintegrate(log, 1, [], overwritten=[-1]),
        meta.OpenSession(bytes(16), "host", -1),
    ):
        assert await client.outcome(request) is Code.INVALID
    step = meta.Step(modlog.BeginLog.METHOD, [-1])
    assert (await scene.owner.call(meta.Compound([step]))).code == Code.INVALID
    assert not [entry for entry in scene.cluster.log[before:] if entry.session]


@in_scene
async def test_a_file_in_the_trash_is_not_written(scene):
    client, deleted = scene.client, scene.files[2]
    truncate, log = meta.SetAttributes(deleted, size=0), (await client.call(modlog.BeginLog(0))).log
    assert await client.outcome(truncate) is Code.STALE_HANDLE
    assert await client.outcome(meta.GetLayout(deleted, 0, 1, True)) is Code.STALE_HANDLE
    changes = [made(truncate), made(meta.Unlink(scene.home, b"small"))]
    (refused,) = (await client.call(modlog.Reintegrate(log, 1, changes))).refused
    assert (refused.at, refused.code) == (0, Code.STALE_HANDLE)


@in_scene
async def test_a_write_only_file_is_appended_to_and_not_read(scene):
    client, inode = scene.client, scene.drop_box
    before = scene.cluster.state.attributes(inode)
    opened, payload = await client.exchange(meta.Open(inode, 0))
    assert (opened.inline, bytes(payload)) == (False, b"")
    assert (opened.attributes.size, opened.attributes.mtime_ns) == (before.size, before.mtime_ns)
    turn = locks.SetLock(inode, locks.LockKind.APPEND, 0, True, 0, LOCK_END, False, 0)
    assert (await client.call(turn)).token
    layout = await client.write(inode, b"more", len(DATA))
    assert await scene.owner.read(inode) == {DATA + b"more"}

    (place,), (capability,) = layout.chunks, layout.capabilities
    read = chunk.ReadChunk(place.handle, place.version, 0, 10, capability)
    assert await client.outcome(read, address=place.replicas[0].addresses[0]) is Code.NO_CAPABILITY
    assert await client.outcome(meta.GetLayout(inode, 0, 1, False)) is Code.ACCESS_DENIED
    read_lock = replace(turn, kind=locks.LockKind.RANGE, exclusive=False)
    assert await client.outcome(read_lock) is Code.ACCESS_DENIED
    refusal = Code.STALE_HANDLE  # the client has no path to the file
    assert await client.outcome(replace(turn, inode=scene.private)) is refusal
    assert await client.outcome(meta.Open(scene.private, 0)) is refusal


@in_scene
async def test_invalid_transactions_are_not_logged(scene):
    client, log = scene.client, (await scene.client.call(modlog.BeginLog(0))).log
    guard, before = modlog.Guard(scene.home, 0, 0, []), len(scene.cluster.log)
    for guards, code in (
        ([replace(guard, inode=-1)], Code.INVALID),
        ([replace(guard, revision=-1)], Code.INVALID),
        ([replace(guard, entries=[(b"a", -1)])], Code.INVALID),
        ([replace(guard, entries=[(b"n" * 600, 0)])], Code.NAME_TOO_LONG),
        ([replace(guard, entries=[(b"a", 0)] * GUARDS_MAX)], Code.TOO_LARGE),
        ([guard] * (GUARDS_MAX + 1), Code.TOO_LARGE),
    ):
        assert await client.outcome(modlog.Reintegrate(log, 1, [], guards=guards)) is code, guards[
            0
        ]
    assert not [entry for entry in scene.cluster.log[before:] if entry.session]


@in_scene
async def test_a_guard_on_an_impossible_inode_fails(scene):
    unlink, in_snapshot = (
        made(meta.Unlink(scene.home, b"small")),
        inode_in(await snapshot(scene), scene.home),
    )
    for client in (scene.client, scene.owner):
        for inode in (0, 1 << 63, (1 << 64) - 1, in_snapshot, scene.files[2]):
            log = (await client.call(modlog.BeginLog(0))).log
            guards = [modlog.Guard(inode, 0, 0, [(b"", 0), (b"..", 0)])]
            outcome = await client.outcome(modlog.Reintegrate(log, 1, [unlink], guards=guards))
            assert isinstance(outcome, Code) or outcome.refused
    await scene.owner.call(meta.Lookup(scene.home, b"small"))
