"""A mount that has read chunk files directly does not pin their space after their deletion."""

import contextlib
import os
import random
from pathlib import Path

import pytest
from tidefs.client.fuse.mountinfo import mount_at
from tidefs.client.mount.status_file import status_of

pytestmark = pytest.mark.mount

SIZE = 48 << 20


def open_chunk_files(pid):
    found = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            found.append(os.readlink(descriptor))
    return [path for path in found if "/chunks/" in path]


def test_a_reader_closes_the_chunk_files_of_a_deleted_file(make_cluster, wait_until):
    cluster = make_cluster()
    cluster.call("volume", "set", cluster.directory, "root", "--trash", "none", "--yes")
    writer, reader = cluster.mount("writer"), cluster.mount("reader")
    pid = status_of(mount_at(str(reader))).pid
    (writer / "file").write_bytes(random.Random(1).randbytes(SIZE))
    with (reader / "file").open("rb", buffering=0) as file:
        for offset in range(SIZE - 4096, 0, -(4 << 20)):
            os.pread(file.fileno(), 4096, offset)
    wait_until(lambda: open_chunk_files(pid))
    (writer / "file").unlink()
    wait_until(lambda: not open_chunk_files(pid))
