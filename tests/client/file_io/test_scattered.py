"""Many small scattered writes, as from a database: the cost per write does not grow."""

import os
import sys

import pytest
from tidefs.client.file_io.file_table import FileTable
from tidefs.client.file_io.push import _lend_unsynced
from tidefs.client.file_io.writeback_errors import WritebackErrors
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.limits import CACHE_BYTES, CHUNK_BYTES
from tidefs.fs.messages.locations import ChunkLocation
from tidefs.tests.client.file_io.write_back_scenes import ME, ROOT

PAGE = 4096


class Steps:
    """Counts the Python function calls inside a ``with`` block."""

    def __enter__(self):
        self.count = 0
        sys.setprofile(self.note)
        return self

    def note(self, frame, event, argument):
        self.count += event == "call"

    def __exit__(self, *_):
        sys.setprofile(None)


def steps_to_write_again(pages):
    """Count the calls needed to rewrite ``pages`` unsynced pages after a replica fails."""
    times = 1000 * 10**9, 1000 * 10**9, 1000 * 10**9
    files = FileTable(CACHE_BYTES, (), WritebackErrors(lambda inodes: ()))
    file = files.get(Attributes(2, Kind.FILE, 0o644, 1, 0, 0, 0, CHUNK_BYTES, 0, *times, 1, 1))
    for number in range(pages):
        start = 2 * number * PAGE
        file.write(start, bytes(PAGE), 0)
        file.writes.changes.take(start, start + PAGE)
        file.writes.changes.arrived(start, start + PAGE)
        file.writes.unsynced.note(ChunkLocation(0, 7, 1, [], fresh=False), start, start + PAGE)
    file.writes.changes.begin_commit()
    file.writes.changes.commit_done()
    with Steps() as steps:
        requests = _lend_unsynced(file, 0)
    assert sum(end - start for ranges, _ in requests for start, end in ranges) == pages * PAGE
    return steps.count


def test_the_cost_of_rewriting_pages_is_linear():
    assert steps_to_write_again(1_200) < 5 * steps_to_write_again(300)


@pytest.mark.parametrize("mode", ["uncached", "strict"])
async def test_the_cost_of_a_write_does_not_grow(autojump_clock, cluster, on, mode):
    async with on(mode) as mount:
        inode = (await mount.mknod(ROOT, b"file", Kind.FILE, 0o644, 0, ME)).attributes.inode
        handle = (await mount.open(inode, os.O_RDWR)).handle
        costs = []
        for number in range(800):
            with Steps() as steps:
                await mount.write(handle, 2 * number * PAGE, bytes(PAGE))
            costs.append(steps.count)
        assert sum(costs[-100:]) < 1.5 * sum(costs[100:200])
