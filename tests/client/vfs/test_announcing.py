"""An open file survives the removal of its name, whichever requests are in flight."""

import os
from contextlib import suppress

import trio
import trio.testing
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import TideError
from tidefs.tests.client.file_io.write_back_scenes import ME, ROOT, has_alone, make


async def test_an_unlink_while_another_unlink_announces_open_files(
    autojump_clock, cluster, on, caplog
):
    async with on("strict", write_back=True) as mount:
        await has_alone(mount)
        with suppress(TideError):
            await mount.lookup(ROOT, b"folder")
        directory = (await mount.mkdir(ROOT, b"folder", 0o755, ME)).attributes.inode
        for parent in (ROOT, directory):
            _, handle = await make(mount, parent=parent)
            await mount.release(handle)
        inode = (await mount.lookup(ROOT, b"file")).attributes.inode
        await mount.vfs.core.write_back.flush()
        handle = mount.known_to_answer("open", inode, os.O_RDWR).handle
        assert mount.vfs.open_files.unannounced == {inode}
        mount.vfs.names.forget(directory)  # the name could now refer to any open file
        async with trio.open_nursery() as nursery:
            mount.known_to_answer("setattr", inode, NewAttributes(mode=0o600), None)
            nursery.start_soon(mount.vfs.core.write_back.flush)
            await trio.testing.wait_all_tasks_blocked()
            mount.known_to_answer("setattr", inode, NewAttributes(mode=0o640), None)
            nursery.start_soon(mount.unlink, directory, b"file")
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(mount.unlink, ROOT, b"file")
        await mount.vfs.core.write_back.flush()
        await mount.write(handle, 0, b"still")
        await mount.fsync(handle, False)
        assert cluster.content(inode) == b"still"
        await mount.release(handle)
    assert not caplog.records
