"""Restores and copies from a snapshot share its chunks: what they store and what they request."""

import errno
import filecmp
import json
import os
import random
import subprocess
from collections import Counter
from contextlib import contextmanager

import pytest
import tidefs
from tidefs import admin
from tidefs.client.servers.counters import Counters
from tidefs.deploy.admin.restores import sharing
from tidefs.deploy.admin.restores.mount_files import MOUNT
from tidefs.fs.limits import CHUNK_BYTES, MIB
from tidefs.tests.capabilities import require
from tidefs.tests.deploy.full_disks import chunk_files, fill_chunkservers
from tidefs.tests.live_cluster import LiveCluster

pytestmark = [pytest.mark.mount, pytest.mark.timeout(400)]

DATA = random.Random(1).randbytes(MIB)


def write(path, offset, data):
    with path.open("r+b" if path.exists() else "wb") as file:
        file.seek(offset)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def write_chunks(path, count):
    """Each chunk begins with data of its own."""
    for index in range(count):
        write(path, index * CHUNK_BYTES, DATA[index : index + 20_000])


def mount_requests(point):
    return Counter(json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"])


@contextmanager
def own_requests():
    """Count the requests of this process by type."""
    sent = Counter()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Counters, "count_request", lambda _, one: sent.update([type(one).__name__]))
        yield sent


@pytest.mark.smoke
def test_cp_and_a_restore_add_no_chunk_data(make_cluster):
    cluster = make_cluster()
    here, there = cluster.mount("here"), cluster.mount("there")
    (here / "d").mkdir()
    write(here / "d/file", 0, DATA)
    write(here / "d/file", 128 * MIB - len(DATA), DATA[::-1])
    cluster.call("snapshot", "create", here / "d", "s")
    write(here / "d/file", 5, bytes([DATA[5] ^ 1]))
    before, original = chunk_files(cluster), here / "d/.snapshots/s/file"
    assert len(before) == 3

    subprocess.run(["cp", original, here / "copy"], check=True)
    cluster.call("snapshot", "restore", here / "d", "s")
    assert chunk_files(cluster) == before
    for path in (here / "d/file", there / "copy"):
        assert filecmp.cmp(path, original, shallow=False)

    write(here / "copy", 7, b"written")
    with (here / "copy").open("ab") as file:
        file.write(b"appended")
    with (there / "copy").open("rb") as file:
        assert file.read(MIB) == DATA[:7] + b"written" + DATA[14:]
        file.seek(128 * MIB - len(DATA))
        assert file.read() == DATA[::-1] + b"appended"
    for path in (there / "d/file", there / "d/.snapshots/s/file"):
        with path.open("rb") as file:
            assert file.read(MIB) == DATA


def test_ten_times_the_bytes_cost_at_most_twice_the_requests(make_cluster):
    cluster = make_cluster()
    point, costs = cluster.mount(), []
    with admin.connect(cluster.directory) as library:
        for chunks in (2, 20):
            top = point / str(chunks)
            top.mkdir()
            write_chunks(top / "file", chunks)
            library.create_snapshot(f"/{chunks}", "s")
            (top / "file").unlink()
            stored, before = chunk_files(cluster), mount_requests(point)
            cluster.call("snapshot", "restore", top, "s")
            mounted = mount_requests(point) - before
            with own_requests() as sent:
                library.restore_snapshot(f"/{chunks}", "s", entry="file", to=f"/{chunks}/copy")
            with own_requests() as compared:
                assert not library.restore_snapshot(f"/{chunks}", "s", entry="file").restored
            assert (mounted["ShareData"], sent["ShareData"]) == (1, 1)
            assert chunk_files(cluster) == stored
            costs.append([one.total() for one in (mounted, sent, compared)])
    assert all(large <= 2 * small for small, large in zip(*costs, strict=True)), costs


def test_the_library_compares_what_is_not_shared_and_divides_large_files(make_cluster, monkeypatch):
    monkeypatch.setattr(sharing, "SHARED_CHUNKS_MAX", 2)
    cluster = make_cluster()
    offsets, size = [index * CHUNK_BYTES for index in (1, 2, 900, 901, 5_000)], 1 << 40
    with tidefs.connect(cluster.directory) as fs, admin.connect(cluster.directory) as library:
        fs.mkdir("/d")
        with fs.open("/d/file", "wb") as file:
            for offset in offsets:
                file.seek(offset)
                file.write(b"%20d" % offset)
            file.truncate(size)
        library.create_snapshot("/d", "s")
        fs.remove("/d/file")
        with own_requests() as sent:
            library.restore_snapshot("/d", "s", replace=True)
        status = fs.stat("/d/file")
        assert (sent["ShareData"], status.st_size) == (3, size)
        with fs.open("/d/file", "r+b") as file:
            file.seek(offsets[3])
            file.write(b"x")
        fs.utime("/d/file", ns=(status.st_atime_ns, status.st_mtime_ns))
        assert library.restore_snapshot("/d", "s", entry="file", replace=True).restored == 1
        assert [int(fs.read_range("/d/file", one, 20)) for one in offsets] == offsets


@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_the_copy_of_the_library_shares_in_every_mode(make_cluster, mode):
    cluster = make_cluster()
    with tidefs.connect(cluster.directory, mode=mode) as fs:
        fs.put("/file", DATA)
        with admin.connect(cluster.directory) as library:
            library.create_snapshot("/", "s")
        before = chunk_files(cluster)
        fs.copy("/.snapshots/s/file", "/copy")
        assert (chunk_files(cluster), fs.read_bytes("/copy")) == (before, DATA)


def test_only_quotas_and_mounts_that_copy_stop_a_restore_on_full_chunkservers(stage):
    with fill_chunkservers(LiveCluster(stage / "cluster")) as (cluster, fill):
        cluster.call("volume", "create", cluster.directory, "v", "--quota", "45MiB")
        top, sessions = cluster.mount() / "v", cluster.mount("afs", "--mode", "afs") / "v"
        (top / "d").mkdir()
        write(top / "d/file", 0, DATA * 20)
        write(top / "small", 0, b"small")
        cluster.call("snapshot", "create", top, "s")
        (top / "d").rename(top / "moved")
        (top / "small").unlink()
        fill()

        said = cluster.call("snapshot", "restore", sessions, "s", check=False).stderr
        assert "or the disks leave" in said
        cluster.call("volume", "set", cluster.directory, "v", "--quota", "30MiB")
        said = cluster.call("snapshot", "restore", top, "s", check=False).stderr
        assert "its quota leaves 10" in said
        with admin.connect(cluster.directory) as library:
            with pytest.raises(OSError, match="its quota leaves") as caught:
                library.restore_snapshot("/v", "s", replace=True)
            assert caught.value.errno == errno.EDQUOT
            assert (os.listdir(top), os.listdir(top / ".snapshots")) == (["moved"], ["s"])

            cluster.call("volume", "set", cluster.directory, "v", "--quota", "45MiB")
            cluster.call("snapshot", "restore", top, "s")
            library.restore_snapshot("/v", "s", entry="d", to="/again")
        assert (top / "small").read_bytes() == b"small"
        for path in (top / "d/file", top.parent / "again/file"):
            assert path.read_bytes() == DATA * 20


@pytest.mark.parametrize("driver", ["kernel", "pyfuse3"])
def test_a_mount_states_where_copies_share(make_cluster, driver):
    require(modules=["pyfuse3"] * (driver == "pyfuse3"))
    cluster = make_cluster()
    point = cluster.mount("mnt", "-o", f"driver={driver}")
    for name in ("same", "nfs"):
        (point / name).mkdir()
    write(point / "file", 0, DATA)
    os.setxattr(point / "nfs", "user.tidefs.mode", b"nfs")
    cluster.call("snapshot", "create", point, "s")
    source, stated = point / ".snapshots/s/file", []
    for name in ("same", "nfs"):
        before, copy = chunk_files(cluster), point / name / "copy"
        stated.append(MOUNT.can_share(source, copy.parent))
        MOUNT.create_copy(copy, source, source.stat(), durable=True)
        assert stated[-1] == (chunk_files(cluster) == before)
    assert stated == [driver == "kernel", False]
