"""A writer whose replica is on a full disk proceeds elsewhere, or gets NO_SPACE promptly."""

import pytest
import trio
from tidefs.chunkserver.storage.store import Store
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.tests.sim.harness.stage import Stage, play

from .full_disks import fill

PATH = (b"file",)
OLD, NEW = b"a" * 300 * KIB, b"b" * 300 * KIB
PROMPT_S = 10.0


async def synced_file(stage: Stage, mode: str = "strict"):
    user = await stage.mount("c0", mode)
    await trio.sleep(PROMPT_S)
    file = await user.create(PATH, 0o644)
    await file.write(0, OLD)
    await file.fsync()
    await trio.sleep(1)  # a chunkserver caches its free space
    return user, file


def holders(stage: Stage):
    def has_chunk(disk):
        return any(disk.names(f"chunks/{name}") for name in disk.names("chunks"))

    return [one for one in stage.cluster.chunkservers if has_chunk(one.disk)]


async def append(file):
    with trio.fail_after(PROMPT_S):
        await file.write(len(OLD), NEW)
        await file.fsync()


@pytest.mark.parametrize(("replicas", "full"), [(1, [0]), (2, [0]), (2, [1]), (3, [0, 1, 2])])
def test_without_another_server_the_append_fails_until_there_is_space(replicas, full):
    async def scene(stage: Stage) -> None:
        user, file = await synced_file(stage)
        servers = [holders(stage)[number] for number in full]
        capacity_bytes = servers[0].disk.capacity_bytes
        for server in servers:
            fill(server)
        with pytest.raises(TideError) as caught:
            await append(file)
        assert caught.value.code is Code.NO_SPACE
        with trio.fail_after(PROMPT_S):
            small = await user.create((b"small",), 0o644)
            await small.write(0, b"v2")
            await small.fsync()
        for server in servers:
            server.disk.capacity_bytes = capacity_bytes
        await append(file)
        assert (await (await stage.mount("c1")).read_all(PATH))[1] == OLD + NEW

    play(scene, chunkservers=replicas, replicas=replicas)


@pytest.mark.parametrize("full", [0, 1])
def test_a_full_replica_is_replaced_on_another_server(full):
    async def scene(stage: Stage) -> None:
        _, file = await synced_file(stage)
        fill(holders(stage)[full])
        await append(file)
        assert (await (await stage.mount("c1")).read_all(PATH))[1] == OLD + NEW

    play(scene, chunkservers=3, replicas=2)


@pytest.mark.parametrize("methods", [[], ["_take_version"]])
def test_journals_without_space_for_a_sync_or_a_grant(monkeypatch, methods):
    def refuse(*arguments):
        raise TideError(Code.NO_SPACE, "writing the journal")

    async def scene(stage: Stage) -> None:
        _, file = await synced_file(stage)
        for name in ("sync", "sync_nowait", *methods):
            monkeypatch.setattr(Store, name, refuse)
        with pytest.raises(TideError) as caught:
            await append(file)
        assert caught.value.code is Code.NO_SPACE

    play(scene, chunkservers=2, replicas=2)


def test_a_lost_replica_cannot_be_replaced_on_a_full_server():
    async def scene(stage: Stage) -> None:
        _, file = await synced_file(stage)
        server = holders(stage)[0]
        server.lose_disk()
        server.lost = False
        server.disk.capacity_bytes = 4096 * KIB
        server.start()
        await trio.sleep(0.5)
        fill(server)
        await trio.sleep(2)
        with pytest.raises(TideError) as caught:
            await append(file)
        assert caught.value.code is Code.NO_SPACE

    play(scene, chunkservers=2, replicas=2)
