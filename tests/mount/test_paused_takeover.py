"""A mount that cannot reach its servers is taken over with its unsent work."""

import os
import signal

import pytest
import tidefs
from tidefs.client.fuse import mountinfo
from tidefs.client.mount import status_file
from tidefs.tests.live_cluster import LiveCluster, clients, kill_and_wait
from tidefs.tests.mount.later_release import addresses, next_release, paused
from tidefs.tests.mount.unsent import LARGE, Program, last_moment, leased_directory

pytestmark = pytest.mark.mount


@pytest.fixture
def this(stage):
    cluster = LiveCluster(stage / "cluster")
    cluster.up("--chunkservers", 1)
    return cluster


def check_log(cluster, point):
    log = (cluster.directory / "mounts" / status_file.log_name(str(point))).read_text()
    assert "Traceback" not in log, log
    return log


@pytest.mark.parametrize("mode", ["strict", "afs", "coda", "nfs"])
def test_a_refused_mount_is_taken_over_with_its_work(this, stage, mode, wait_until):
    later = next_release(stage)
    point = this.mount("mnt", "--mode", mode)
    create = "new = os.open('new', os.O_RDWR | os.O_CREAT); inode = os.fstat(new).st_ino"
    with Program(leased_directory(point)) as program:
        program.do(
            "old, closed = (os.open(name, os.O_RDWR) for name in ('warm0', 'warm1'))",
            "fcntl.flock(old, fcntl.LOCK_EX)",
            create if mode == "nfs" else "",  # it buffers no names
            "os.write(old, b'c'); os.write(closed, b'c')",
        )
        with last_moment(this):
            program.do(
                "" if mode == "nfs" else create,
                "os.write(new, LARGE); os.write(old, b'hanged'); os.write(closed, b'losed')",
            )
        later.up()
        wait_until(lambda: paused(this))
        program.do(
            "calls = [background(os.close, closed), background(os.fsync, old)]",
            "calls.append(background(os.mkdir, 'made'))",
        )
        later.call("mount", "--takeover", later.directory, point)
        program.do(
            "[call.result() for call in calls]",
            "os.write(new, b'end')",
            "assert os.pread(new, 10, 0) == LARGE[:10] and os.fstat(new).st_ino == inode",
        )
        refusal = program.error_of("fcntl.flock(open('warm0'), fcntl.LOCK_EX | fcntl.LOCK_NB)")
        assert "BlockingIOError" in refusal
        program.do("os.fsync(new); os.close(new); os.fsync(old); os.close(old); os.chdir('/')")
    if mode == "coda":  # it has gone offline, and an unmount would leave its changes in the cache
        later.call("reconnect", point)
    unmounted = later.umount(point)
    assert "salvage" not in unmounted.stdout + unmounted.stderr
    assert ("replayed" in check_log(this, point)) == (mode in ("strict", "afs"))
    work = later.mount("other") / "work"
    assert (work / "new").read_bytes() == LARGE + b"end"
    assert (work / "warm0").read_bytes() == b"changed" + LARGE[7:100_000]
    assert (work / "warm1").read_bytes() == b"closed" + LARGE[6:100_000]
    assert (work / "made").is_dir()


def test_successors_pass_on_a_journal_until_the_servers_return(this, wait_until):
    point = this.mount()
    source = addresses(this)
    with Program(leased_directory(point)) as program:
        program.do(
            "unlinked = os.open('unlinked', os.O_RDWR | os.O_CREAT); os.unlink('unlinked')",
            "os.write(unlinked, LARGE[:100_000]); os.fsync(unlinked); os.mkdir('leased')",
        )
        with last_moment(this):
            program.do(
                "open('file', 'w').write('unsent')",
                "os.write(unlinked, LARGE[100_000:200_000])",
                "empty = os.open('empty', os.O_WRONLY | os.O_CREAT)",
            )
        this.call("mount", "--takeover", source, point)
        program.do(
            "synced = background(os.fsync, empty)",
            "read = background(lambda: open('file').read())",
        )
        this.call("mount", "--takeover", source, point)
        program.do("assert not (synced.done() or read.done())")
        mount = mountinfo.mount_at(str(point))
        wait_until(lambda: "previous process" in status_file.status_of(mount).journal_trouble)
        this.up()
        program.do(
            "synced.result(); assert read.result() == 'unsent'",
            "assert os.pread(unlinked, 300_000, 0) == LARGE[:200_000]",
        )
    with tidefs.connect(this.directory) as fs:
        assert fs.read_bytes("work/file") == b"unsent"
    check_log(this, point)


def test_a_change_that_the_replay_cannot_apply_fails_its_open_file(this, stage):
    point = this.mount()
    with Program(leased_directory(point)) as program:
        program.do("file = os.open('warm0', os.O_RDWR); os.write(file, b'o')")
        with last_moment(this):
            program.do("os.write(file, b'urs')")
        this.call("mount", "--takeover", addresses(this), point)
        [client] = clients(stage)
        os.kill(client, signal.SIGSTOP)
        try:
            this.up()
            with tidefs.connect(this.directory) as fs, fs.open("work/warm0", "wb") as file:
                file.write(b"theirs")
        finally:
            os.kill(client, signal.SIGCONT)
        assert "Input/output error" in program.error_of("os.fsync(file)")
        program.do("assert open('warm0').read() == 'theirs'")
    assert "warm0" in this.call("salvage", point).stdout


def test_an_append_that_nfs_has_buffered_is_saved_and_reported(this, stage):
    point = this.mount("mnt", "--mode", "nfs")
    source = addresses(this)
    with Program(point) as program:
        program.do("log = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)")
        os.kill(this.pids()["chunk-1"], signal.SIGKILL)
        program.do("os.write(log, LARGE[:200_000])")
        kill_and_wait(*this.pids().values())
        this.call("mount", "--takeover", source, point)
        this.up()
        assert "Input/output error" in program.error_of("os.fsync(log)")
        program.do("os.write(log, b'more'); os.close(log)")
    this.call("salvage", point, stage / "rescued")
    [saved] = (stage / "rescued").glob("*/*")
    assert saved.read_bytes() == LARGE[:200_000]
    assert (point / "log").read_bytes() == b"more"
