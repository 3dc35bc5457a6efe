"""Chunkservers restart on slow disks, with an index file that is intact, missing, damaged or
outdated."""

import pytest
import trio
from tidefs.chunkserver.storage.index_file import INDEX
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import GetStatus

from ..harness.stage import play
from .scene_steps import administer

FILES = 40
SEEK_S = 0.25


def content_of(number: int, version: int) -> bytes:
    return b"%03d%d" % (number, version) * 5 * KIB


async def write(user, number: int, version: int) -> None:
    file = await user.create((b"%d" % number,), 0o644)
    await file.write(0, content_of(number, version))
    await file.fsync()
    await file.close()


async def filled(stage):
    user = await stage.mount("writer")
    await trio.sleep(1)  # all chunkservers register
    for number in range(FILES):
        await write(user, number, 1)
    await trio.sleep(15)  # checkpoints end
    return user


def restart_on_slow_disks(stage, prepare) -> None:
    """Restart all servers. Each disk of a chunkserver then serves one request at a time."""
    for server in stage.cluster.servers():
        server.stop(machine=False)
    for server in stage.cluster.chunkservers:
        prepare(server)

        async def seek(head=trio.StrictFIFOLock()):  # noqa: B008 (one lock for each disk)
            async with head:
                await trio.sleep(SEEK_S)

        server.disk.wait_for_device, server.disk.cold_percent = seek, 100
    for server in stage.cluster.servers():
        server.start()


async def findings(stage) -> dict[str, str]:
    found = {alert.name: alert.cause for alert in (await administer(stage, GetStatus())).alerts}
    del found["SINGLE_POINT_OF_FAILURE"]  # the stage has one metaserver
    return found


@pytest.mark.parametrize("flaw", ["none", "missing", "damaged", "outdated"])
def test_no_flaw_of_the_index_gives_a_wrong_byte_or_loses_a_replica(flaw):
    async def scene(stage):
        user, servers = await filled(stage), stage.cluster.chunkservers
        for server in servers:
            stage.restart(server)  # a start saves the index
        await trio.sleep(5)
        earlier = {server: server.disk.content(INDEX) for server in servers}
        await user.unlink((b"0",))
        await write(user, FILES, 1)
        file = await user.open((b"1",))
        await file.write(0, content_of(1, 2))
        await file.fsync()
        await file.close()
        await trio.sleep(15)
        for server in servers:
            stage.restart(server)
        await trio.sleep(5)
        chunks = [server.chunks() for server in servers]

        for server in servers:
            server.stop(machine=False)
            if flaw == "damaged":
                server.disk.flip_bit(INDEX, len(server.disk.content(INDEX)) // 2)
            elif flaw != "none":
                server.disk.remove(INDEX)
            if flaw == "outdated":
                server.disk.open(INDEX, create=True).write(0, [earlier[server]])
            server.start()
        stage.restart(stage.leader())
        reader = await stage.mount("reader", "uncached")
        for number in range(1, FILES + 1):
            _, found = await reader.read_all((b"%d" % number,))
            assert found == content_of(number, 2 if number == 1 else 1)
        await trio.sleep(60)  # garbage collection has its turn
        assert [server.chunks() for server in servers] == chunks
        assert await findings(stage) == {}

    play(scene, chunkservers=2, replicas=2)


def test_without_an_index_a_chunk_that_a_client_waits_for_comes_first(monkeypatch):
    monkeypatch.setattr("tidefs.chunkserver.storage.inventory.READERS", 1)
    monkeypatch.setattr(f"{__name__}.FILES", 100)

    async def scene(stage):
        await filled(stage)
        for server in stage.cluster.chunkservers:
            stage.restart(server)  # the journal then names no chunk
        await trio.sleep(5)
        restart_on_slow_disks(stage, lambda server: server.disk.remove(INDEX))
        user = await stage.mount("reader", "uncached")
        assert (await user.read_all((b"99",)))[1] == content_of(99, 1)
        file = await user.open((b"98",))
        await file.write(0, b"new")
        status = await administer(stage, GetStatus())
        assert [alert.name for alert in status.alerts].count("CHUNKSERVER_STARTING") == 2
        assert not [alert for alert in status.alerts if "start the" in alert.remedy]
        await trio.sleep(60)
        assert await findings(stage) == {}

    play(scene, chunkservers=2, replicas=2)
