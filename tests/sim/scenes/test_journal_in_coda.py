"""A coda mount shows the changes that it has replayed from a journal after a power loss."""

from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State

from ..harness.stage import play
from .outage_scenes import buffering, contents, cut_off, save, tree_of, write


def test_a_weakly_connected_mount_shows_them_at_once():
    async def scene(stage):
        user = await buffering(stage, "coda")
        await tree_of(user)
        await user.mkdir((b"d",), 0o755)
        await save(user, (b"d", b"draft"), b"")
        await save(user, (b"d", b"file"), b"old")
        await user.sync_directory(())
        disk = stage._hosts["c0"].disk
        with cut_off(stage):
            await write(user, (b"d", b"draft"), b"data")
            await user.rename((b"d", b"draft"), (b"d", b"new"), 0)
            await write(user, (b"d", b"file"), b"new")
            assert user.vfs.core.changes.count
            local = stage.cluster.mounts["c0"].disconnection.local
            local.store_order(Order.WEAK)
            await local.journal.sync()
            for path in disk.paths():
                await disk.open(path).sync()
            for directory in ("", *disk.directories()):
                await disk.sync_directory(directory)
            stage.kill("c0")
        user = await stage.mount("c0", "coda", keeps_disk=True, power_loss="a")
        assert stage.cluster.mounts["c0"].disconnection.servers.state is State.WEAK
        assert {entry.name for entry in await user.entries((b"d",))} == {b"file", b"new"}
        assert await contents(user, (b"d", b"new")) == b"data"
        assert await contents(user, (b"d", b"file")) == b"new"

    play(scene)
