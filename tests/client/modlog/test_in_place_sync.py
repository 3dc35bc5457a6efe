"""Files that are overwritten in place and synced repeatedly, as databases do."""

import trio
from tidefs.client.modlog.in_place_sync import InPlaceSyncs
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import OVERWRITTEN_MAX, WRITE_BACK_MS
from tidefs.tests.client.file_io.write_back_scenes import calls, compare, has_alone

from ..file_io.write_back_scenes import LARGE, make_large


async def test_repeated_syncs_do_not_each_contact_the_metaserver(autojump_clock, cluster, on):
    """The data is durable immediately, and the modification time soon afterwards."""
    async with on("strict", write_back=True) as mount:
        await has_alone(mount)
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.write(handle, 0, b"first")
        await mount.fsync(handle, True)
        assert calls(cluster) == ["Reintegrate"]
        version = cluster.state.attributes(inode).data_version
        for number in range(10):
            await mount.write(handle, 10 * number, b"again")
            await mount.fsync(handle, True)
        assert calls(cluster) == []
        (chunk,) = [one for one in cluster.chunks.values() if len(one.data) == len(LARGE)]
        assert chunk.synced == chunk.data
        assert bytes(chunk.data[90:95]) == b"again"
        assert cluster.state.attributes(inode).data_version == version
        assert cluster.state.overwritten_in(mount.meta.session) == [inode]
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        assert calls(cluster) == ["Reintegrate"]
        assert cluster.state.attributes(inode).data_version > version
        compare(cluster, mount)


async def test_changes_other_than_overwrites_are_sent_at_the_sync(autojump_clock, cluster, on):
    async with on("strict", write_back=True) as mount:
        await has_alone(mount)
        inode, handle = await make_large(mount, cluster, LARGE)

        async def synced(offset, data=b"again"):
            await mount.write(handle, offset, data)
            await mount.fsync(handle, True)
            return "Reintegrate" in calls(cluster)

        assert await synced(0)
        assert not await synced(0)
        assert await synced(len(LARGE)), "it is longer"
        assert cluster.state.attributes(inode).size == len(LARGE) + 5
        assert not await synced(0)
        await mount.setattr(inode, NewAttributes(mode=0o600), None)
        assert await synced(0), "its mode has changed"
        await mount.write(handle, 0, b"later")
        await mount.fsync(handle, False)
        assert "Reintegrate" in calls(cluster), "an fsync tells the time"
        mount.meta.lose_session()
        await mount.fsync(handle, True)
        assert cluster.content(inode).startswith(b"later")


def test_only_files_registered_with_the_servers_are_deferred():
    files = InPlaceSyncs()
    assert not files.synced(1)
    assert files.next_batch(more=False) == [1]
    assert not files.synced(1), "they may not have heard it"
    files.done()
    assert files.synced(1)
    assert files.next_batch(more=False) == [1]
    assert files.next_batch(more=True) == [1], "there is more to tell of it"
    assert files.next_batch(more=False) == []
    assert not files.synced(1)


def test_the_number_of_registered_files_is_limited():
    files = InPlaceSyncs()
    for inode in range(2 * OVERWRITTEN_MAX):
        files.synced(inode)
    first = files.next_batch(more=False)
    assert len(first) == OVERWRITTEN_MAX
    files.done()
    for inode in range(5 * OVERWRITTEN_MAX, 6 * OVERWRITTEN_MAX):
        files.synced(inode)
    assert files.next_batch(more=True) == first, "those that are known stay"
