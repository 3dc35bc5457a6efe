"""A mount that cannot reach its servers is taken over with its unsent work."""

import fcntl
import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidefs
from tidefs.client.mount import status_file
from tidefs.tests.live_cluster import LiveCluster, kill_and_wait
from tidefs.tests.mount.test_refused_releases import addresses, next_release, paused
from tidefs.tests.mount.unsent import LARGE, last_moment, leased_directory

pytestmark = pytest.mark.mount


@pytest.fixture
def this(stage):
    cluster = LiveCluster(stage / "cluster")
    cluster.up("--chunkservers", 1)
    return cluster


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(4)
    yield pool
    pool.shutdown(wait=False)


def check_log(cluster, point):
    log = (cluster.directory / "mounts" / status_file.log_name(str(point))).read_text()
    assert "Traceback" not in log, log
    return log


@pytest.mark.parametrize("mode", ["strict", "afs", "coda", "nfs"])
def test_a_refused_mount_is_taken_over_with_its_work(this, stage, mode, threads, wait_until):
    later = next_release(stage)
    point = this.mount("mnt", "--mode", mode)
    work = leased_directory(point)
    old = os.open(work / "warm0", os.O_RDWR)
    closed = os.open(work / "warm1", os.O_RDWR)
    fcntl.flock(old, fcntl.LOCK_EX)
    if mode == "nfs":  # it buffers no names
        new = os.open(work / "new", os.O_RDWR | os.O_CREAT)
    with last_moment(this):
        if mode != "nfs":
            (work / "small").write_bytes(b"small")
            new = os.open(work / "new", os.O_RDWR | os.O_CREAT)
        os.write(new, LARGE)
        os.write(old, b"changed")
        os.write(closed, b"closed")
    inode = os.fstat(new).st_ino if mode != "nfs" else None
    later.up()
    wait_until(lambda: paused(this))
    blocked = [threads.submit(os.close, closed), threads.submit(os.fsync, old)]
    if mode != "coda":
        blocked.append(threads.submit((work / "made").mkdir))
        wait_until(blocked[-1].running)

    later.call("mount", "--takeover", later.directory, point)
    for call in blocked:
        call.result()
    os.write(new, b"end")
    assert os.pread(new, 10, 0) == LARGE[:10]
    assert inode in (None, os.fstat(new).st_ino)
    other = later.mount("other")
    with (other / "work/warm0").open() as rival:
        if mode != "coda":
            with pytest.raises(BlockingIOError):
                fcntl.flock(rival, fcntl.LOCK_EX | fcntl.LOCK_NB)
    for descriptor in (new, old):
        os.fsync(descriptor)
        os.close(descriptor)
    later.umount(point)
    assert (other / "work/new").read_bytes() == LARGE + b"end"
    assert (other / "work/warm0").read_bytes() == b"changed" + LARGE[7:100_000]
    assert (other / "work/warm1").read_bytes() == b"closed" + LARGE[6:100_000]
    assert mode == "nfs" or (other / "work/small").read_bytes() == b"small"
    assert mode == "coda" or (other / "work/made").is_dir()
    assert json.loads(later.call("salvage", "--json").stdout) == {"caches": []}
    later.umount(other)
    assert ("replayed" in check_log(this, point)) == (mode in ("strict", "afs"))
    later.down()


def test_successors_pass_on_a_journal_until_the_servers_return(this, threads):
    point = this.mount()
    work = leased_directory(point)
    source = addresses(this)
    with last_moment(this):
        (work / "file").write_bytes(b"unsent")
        unlinked = os.open(work / "unlinked", os.O_RDWR | os.O_CREAT)
        os.write(unlinked, LARGE[:200_000])
        os.unlink(work / "unlinked")
        empty = os.open(work / "empty", os.O_WRONLY | os.O_CREAT)
    this.call("mount", "--takeover", source, point)
    synced = threads.submit(os.fsync, empty)
    read = threads.submit((work / "file").read_bytes)
    this.call("mount", "--takeover", source, point)
    assert [synced.done(), read.done()] == [False, False]
    this.up()
    assert read.result() == b"unsent"
    synced.result()
    assert os.pread(unlinked, 300_000, 0) == LARGE[:200_000]
    os.close(unlinked)
    os.close(empty)
    with tidefs.connect(this.directory) as fs:
        assert fs.read_bytes("work/file") == b"unsent"
    check_log(this, point)


def test_an_append_that_nfs_has_buffered_is_saved_and_reported(this, stage):
    point = this.mount("mnt", "--mode", "nfs")
    source = addresses(this)
    log = os.open(point / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    pids = this.pids().values()
    os.write(log, b"line\n")  # it is sent when the append lock ends, after a moment
    kill_and_wait(*pids)
    this.call("mount", "--takeover", source, point)
    this.up()
    try:
        os.fsync(log)
    except OSError:
        this.call("salvage", point, stage / "rescued")
        [saved] = (stage / "rescued").glob("*/log")
    else:
        saved = point / "log"
    assert saved.read_bytes() == b"line\n"
    os.write(log, b"more\n")
    os.close(log)
