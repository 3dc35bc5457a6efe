"""Known bugs of data on chunkservers, which ``tidefs stress`` excuses."""

from contextlib import ExitStack, suppress
from functools import partial
from itertools import permutations

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.limits import GIB, KIB
from tidefs.tests.sim.stage import play
from tidefs.tests.sim.test_databases import lose_power
from tidefs.tests.sim.test_full_replicas import fill

PATH = (b"file",)
SIZE = 64 * KIB
OLD, NEW = b"a" * SIZE, b"b" * SIZE
SETTLED_S = 60


def known_bug(reason):
    """An assertion within a scene raises an exception group, so only the last one is expected."""
    return pytest.mark.xfail(strict=True, raises=AssertionError, reason=reason)


async def synced_file(stage, mode, data=OLD):
    user = await stage.mount("c0", mode)
    await trio.sleep(10)  # all chunkservers register
    file = await user.create(PATH, 0o644)
    await file.write(0, data)
    await file.fsync()
    return user, file


async def read_on_new_mount(stage):
    return (await (await stage.mount("c9")).read_all(PATH))[1]


def chunk_file(server):
    (path,) = (path for path in server.disk.paths() if path.startswith("chunks/"))
    return path


def replicas(stage):
    servers = stage.cluster.chunkservers
    return {one.disk.content(chunk_file(one))[one.data_start :] for one in servers}


async def store(file, offset, data):
    await file.write(offset, data)
    await file.fsync()


async def killed_while(stage, *call):
    """Kill the client c0 within a call that cannot finish."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(*call)
        await trio.sleep(0.5)
        stage.kill("c0")
        nursery.cancel_scope.cancel()


@known_bug(
    "the end of a session reconciles only the chunks under write leases that the leader knows"
)
@pytest.mark.parametrize("mode", ["nfs", "strict"])
def test_replicas_agree_after_their_writer_has_failed(mode):
    found = []

    async def scene(stage):
        _, file = await synced_file(stage, mode)
        await store(file, 0, OLD)
        servers = stage.cluster.chunkservers
        with ExitStack() as cuts:
            for sender, receiver in permutations(servers, 2):
                cuts.enter_context(stage.kept_back(sender.host, receiver.host))
            await killed_while(stage, store, file, 0, NEW)
            assert replicas(stage) == {OLD, NEW}
            for server in servers:
                stage.restart(server)
        if mode == "strict":
            stage.restart(stage.leader())
        await trio.sleep(SETTLED_S)
        found.extend(replicas(stage))

    play(scene, chunkservers=2, replicas=2)
    assert len(found) == 1


@known_bug("nothing reconciles the replicas after a write that only some of them have stored")
def test_replicas_agree_after_a_write_to_full_disks():
    found = []

    async def scene(stage, full):
        _, file = await synced_file(stage, "uncached")
        await store(file, 2 * SIZE, OLD)
        await trio.sleep(1)
        fill(stage.cluster.chunkservers[full])
        with suppress(TideError):
            await store(file, 0, 3 * NEW)
        for server in stage.cluster.chunkservers:
            server.disk.capacity_bytes += GIB
        await file.close()
        await trio.sleep(SETTLED_S)
        found.append(len(replicas(stage)))

    for full in range(2):
        play(partial(scene, full=full), chunkservers=2, replicas=2)
    assert found == [1, 1]


@known_bug("the loss of unsynced data invalidates no cache")
def test_mounts_agree_after_a_power_loss():
    found = []

    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        reader = await stage.mount("c1")
        await file.write(0, NEW)
        assert (await reader.read_all(PATH))[1] == NEW
        lose_power(stage.cluster.chunkservers[0])
        await trio.sleep(SETTLED_S)
        found.extend([await read_on_new_mount(stage), (await reader.read_all(PATH))[1]])

    play(scene)
    assert len(set(found)) == 1


@known_bug("only a new write grant cuts a chunk to the committed length")
def test_a_hole_has_no_data_of_a_failed_client():
    found = []

    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        with stage.kept_back("c0", "m1"):
            await killed_while(stage, file.write, SIZE, NEW)
            stage.cluster.network.held("c0", "m1").clear()
        assert replicas(stage) == {OLD + NEW}
        other = await (await stage.mount("c1")).open(PATH)
        assert (await other.attributes()).size == SIZE
        await store(other, 2 * SIZE, OLD)
        found.extend((await read_on_new_mount(stage))[SIZE : 2 * SIZE])

    play(scene)
    assert set(found) == {0}


@known_bug("a mount reserves quota for buffered data, but no space")
def test_closed_data_survives_when_the_disks_fill_up():
    lost = []

    async def scene(stage):
        (server,) = stage.cluster.chunkservers
        server.disk.capacity_bytes = 100 * GIB
        _, file = await synced_file(stage, "strict")
        await store(file, 0, OLD)
        await trio.sleep(1)
        fill(server)
        try:
            await file.write(SIZE, NEW)
            await file.close()
        except TideError:
            return  # a refusal is right too
        await trio.sleep(SETTLED_S)
        server.disk.capacity_bytes += GIB
        await trio.sleep(SETTLED_S)
        lost.append(await read_on_new_mount(stage) != OLD + NEW)

    play(scene)
    assert not any(lost)
