"""Synced bytes that a killed mount has left unpublished in its cache directory."""

import trio
import trio.testing
from tidefs.client.coda.disconnected.journal import Journal
from tidefs.client.wholefile.recovery import Recovery
from tidefs.tests.client.reintegration.conftest import laptops


async def test_an_open_waits_for_the_recovery_of_synced_bytes(autojump_clock, monkeypatch):
    """The journal has no record of the file, so only the recovery can publish the bytes."""
    may_publish, publish = trio.Event(), Recovery._publish

    async def publish_later(self, container):
        await may_publish.wait()
        return await publish(self, container)

    monkeypatch.setattr(Recovery, "_publish", publish_later)
    async with laptops("anna", "bert", fsync_publishes=False) as (anna, bert):
        anna.cluster.weather.slowest_s = 0  # only the held recovery can block the read
        with monkeypatch.context() as patch:  # the fsync of release 0.2 records nothing
            patch.setattr(Journal, "commit", lambda self: None)
            file = await anna.user.create((b"file",), 0o644)
            await file.write(0, b"synced")
            await file.fsync()
        anna.kill()
        await anna.start()
        assert [container.inode for container in anna.containers.index.left] == [file.inode]
        assert anna.cluster.content(file.inode) == b""

        async def read():
            assert await anna.get("/file") == b"synced"

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.testing.wait_all_tasks_blocked()
            may_publish.set()
        assert await bert.get("/file") == b"synced"
        assert not anna.conflicts()
