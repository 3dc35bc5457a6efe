"""Sparse files: commits of writes to existing chunks are deferred, as for other files."""

import random

import pytest
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import KIB
from tidefs.tests.client.file_io.write_back_scenes import calls, compare, has_alone, make

SIZE = 1_024 * KIB  # four chunks under small limits


@pytest.mark.parametrize("seed", range(5))
async def test_requests_are_needed_per_chunk_not_per_write(
    autojump_clock, new_cluster, mount_on, small, seed
):
    chance, cluster = random.Random(seed), new_cluster(seed)
    with small():
        async with mount_on(cluster, "strict", write_back=True) as mount:
            await has_alone(mount)
            inode, handle = await make(mount, data=b"")
            await mount.setattr(inode, NewAttributes(size=SIZE), handle)
            await mount.fsync(handle, False)
            calls(cluster)
            content = bytearray(SIZE)
            for number in range(200):
                data = bytes([number]) * chance.choice((1, 100, 4_096))
                start = chance.randrange(len(content) * (4 if number > 150 else 3) // 4)
                await mount.write(handle, start, data)
                content[start : start + len(data)] = data
            made = calls(cluster).count("Commit")
            assert made <= 10, "some writes lie in two chunks, one of them new"
            assert bytes(await mount.read(handle, 0, len(content))) == content
            await mount.fsync(handle, False)
            assert cluster.content(inode) == content
            compare(cluster, mount)
