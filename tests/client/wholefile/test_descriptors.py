"""Programs can have more files open than the client has descriptors."""

import errno
import os
import resource
from contextlib import contextmanager

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.ports.disk_real import RealDisk

from .file_calls import close, new_file, open_file, put, read, read_file

SPARE = 16
FILES = 3 * SPARE


def open_descriptors():
    return len(os.listdir("/proc/self/fd")) - 1


@contextmanager
def descriptors_left(count):
    """Lower RLIMIT_NOFILE so that this many more can be opened."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(map(int, os.listdir("/proc/self/fd")))
    fillers = []
    while not fillers or fillers[-1] < highest:
        fillers.append(os.open("/dev/null", os.O_RDONLY))
    resource.setrlimit(resource.RLIMIT_NOFILE, (fillers[-1] + 1 + count, limit[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limit)
        for filler in fillers:
            os.close(filler)


async def test_more_files_are_written_and_read_at_once_than_the_limit_allows(
    autojump_clock, tmp_path, cluster, on
):
    async with on("afs", disk=RealDisk(str(tmp_path))) as mount:
        mount.containers.space.descriptors.limit(SPARE)
        names = [b"%d" % number for number in range(FILES)]
        with descriptors_left(SPARE):
            files = [await new_file(mount, name, name) for name in names]
            for name, (_, handle) in zip(names, files, strict=True):
                await mount.write(handle, len(name), b" again")
            for _, handle in files:
                await close(mount, handle)
            handles = [await open_file(mount, name, os.O_RDONLY) for name in names]
            found = [await read(mount, handle) for handle in handles]
            for handle in handles:
                await close(mount, handle)
    assert found == [cluster.content(inode) for inode, _ in files]
    assert found == [name + b" again" for name in names]


async def test_a_process_without_descriptors_gives_enfile_and_loses_nothing(
    autojump_clock, tmp_path, cluster, on
):
    disk = RealDisk(str(tmp_path))
    async with on("afs", disk=disk) as mount:
        await put(mount, b"cached")
        mount.containers.newest(2).close()
    async with on("afs", disk=disk) as mount:
        inode, handle = await new_file(mount, name=b"new")
        with descriptors_left(0):
            for call in (read_file(mount), mount.write(handle, 0, b"data")):
                with pytest.raises(TideError) as caught:
                    await call
                assert caught.value.errno == errno.ENFILE
        await mount.write(handle, 0, b"data")
        await close(mount, handle)
        assert mount.containers.newest(2) is not None
        assert await read_file(mount) == b"cached"
    assert cluster.content(inode) == b"data"


async def test_the_end_of_a_client_closes_its_unsynced_files(autojump_clock, tmp_path, on):
    before = open_descriptors()
    async with on("afs", disk=RealDisk(str(tmp_path))) as mount:
        mount.vfs.core.nursery.start_soon(mount.vfs.run)
        await put(mount, b"data")
        assert open_descriptors() == before + 1
    assert open_descriptors() == before
