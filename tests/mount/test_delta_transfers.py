"""Delta transfers and holes on real mounts, with servers of this release and of the last one."""

import os
import random
import re

import pytest
from tidefs.fs.limits import MIB
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.laptop import Laptop

pytestmark = pytest.mark.mount


def test_a_save_by_rename(stage):
    cluster = LiveCluster(stage / "cluster")
    cluster.up("--chunkservers", 2, "--replicas", 2, "--address", "127.0.0.1")
    writer, reader = Laptop(stage, "writer"), Laptop(stage, "reader")
    for laptop in (writer, reader):
        said = cluster.call("access", "add", cluster.directory, laptop.name, "--trusted").stdout
        laptop.mount(None, re.search(r"tidefs mount (\S+)", said)[1], "--mode", "coda")
    content = random.Random(1).randbytes(12 * MIB)
    for version in (content, content[:MIB] + b"inserted" + content[MIB:]):
        (writer.point / "new").write_bytes(version)
        (writer.point / "new").rename(writer.point / "file")
        is_same = (reader.point / "file").read_bytes() == version
        assert is_same
    for laptop, direction in ((writer, "up"), (reader, "down")):
        found = re.search(
            rf"([\d,]+) bytes {direction}", cluster.call("stats", laptop.point).stdout
        )
        saved = int(found[1].replace(",", "")) if found else 0
        assert saved > 11 * MIB
        cluster.call("umount", laptop.point)


def test_a_sparse_file_is_created_offline_and_sent_after_a_restart(make_cluster):
    cluster, size = make_cluster(), 1 << 40
    options = ("--mode", "coda", "-o", f"cache_dir={cluster.directory.parent / 'cache'}")
    point = cluster.mount("laptop", *options)
    os.listdir(point)
    cluster.call("disconnect", point)
    with (point / "disk.img").open("wb") as file:
        file.truncate(size)
        file.seek(size // 2 + 40 * MIB)
        file.write(b"data")
    cluster.call("umount", point, check=False)
    cluster.mount("laptop", *options)
    cluster.call("reconnect", point)
    for mount in (point, cluster.mount("office", *options)):
        with (mount / "disk.img").open("rb") as file:
            assert os.fstat(file.fileno()).st_size == size
            assert os.lseek(file.fileno(), 0, os.SEEK_DATA) == size // 2 + 40 * MIB
            assert os.pread(file.fileno(), 5, size // 2 + 40 * MIB) == b"data\0"
