"""Servers and clients of the last release and of this one work together, in both directions."""

import fcntl
import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.tests.live_cluster import LiveCluster, Stage
from tidefs.tests.mount.last_release import last_release
from tidefs.tests.mount.lock_processes import SHORT_LEASE, new_locker  # noqa: F401
from tidefs.tests.mount.outages import set_session_lease

__all__ = ["last_release"]

pytestmark = pytest.mark.mount

MODES = ["strict", "nfs", "afs", "uncached"]
LARGE = bytes(range(256)) * 4096
INCREMENTS = 30


@pytest.fixture(scope="module", params=["last servers", "these servers"])
def releases(request, last_release, tmp_path_factory, _clean_machine):
    """One cluster, controlled by the earlier release and by this release; either may start it."""
    stage = Stage(tmp_path_factory.mktemp("neighbours"))
    last, this = (LiveCluster(stage.directory / "cluster", one) for one in (last_release, None))
    starter = last if request.param == "last servers" else this
    starter.up("--chunkservers", 2, "--replicas", 2)
    yield last, this
    stage.close()


@pytest.mark.parametrize("mode", MODES)
def test_mounts_of_both_releases_share_files(releases, mode):
    mounts = [
        one.mount(f"{mode}-{name}", "--mode", mode)
        for one, name in zip(releases, ("last", "this"), strict=True)
    ]
    directory = f"folder-{mode}"
    (mounts[0] / directory).mkdir()
    for here, there in (mounts, mounts[::-1]):
        work_together(here / directory, there / directory)
    for one, mount in zip(releases, mounts, strict=True):
        one.umount(mount)


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
def test_mounts_of_both_releases_count_under_flock(releases, mode):
    """One counter is in the inode, and one is in a chunk, where writes are fenced."""
    mounts = [one.mount(f"count-{mode}-{at}", "--mode", mode) for at, one in enumerate(releases)]
    for size in (8, len(LARGE)):
        paths = [mount / f"counter-{mode}-{size}" for mount in mounts]
        paths[0].write_bytes(bytes(size))
        assert read(paths[1]) == bytes(size)
        with ThreadPoolExecutor() as pool:
            first, second = pool.map(take_numbers, paths)
        assert sorted(first + second) == list(range(2 * INCREMENTS))
    for one, mount in zip(releases, mounts, strict=True):
        one.umount(mount)


def take_numbers(path):
    """Increment a counter repeatedly, and return the values that were read."""
    numbers = []
    with path.open("r+b", buffering=0) as file:
        for _ in range(INCREMENTS):
            fcntl.flock(file, fcntl.LOCK_EX)
            numbers.append(int.from_bytes(os.pread(file.fileno(), 8, 0)))
            os.pwrite(file.fileno(), (numbers[-1] + 1).to_bytes(8), 0)
            fcntl.flock(file, fcntl.LOCK_UN)
    return numbers


def work_together(here, there):
    """Assert that changes on one mount are visible on the other, with close-to-open consistency."""
    (here / "small").write_bytes(b"small")
    (here / "large").write_bytes(LARGE)
    os.setxattr(here / "small", "user.note", b"kept")
    assert read(there / "small") == b"small"
    assert read(there / "large") == LARGE
    assert os.getxattr(there / "small", "user.note") == b"kept"

    with (there / "large").open("r+b") as file:
        file.seek(100_000)
        file.write(b"changed")
        file.flush()
        os.fsync(file.fileno())
    with (there / "small").open("ab") as file:
        file.write(b" and more")
    changed = LARGE[:100_000] + b"changed" + LARGE[100_007:]
    assert read(here / "large") == changed
    assert read(here / "small") == b"small and more"

    with (here / "small").open("r+b") as mine, (there / "small").open("r+b") as other:
        fcntl.flock(mine, fcntl.LOCK_EX)
        with pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)

    (here / "large").rename(here / "moved")
    os.truncate(here / "moved", 50_000)
    assert read(there / "moved") == LARGE[:50_000]
    for path in (there / "moved", there / "small"):
        path.unlink()
    assert sorted(os.listdir(there)) == []


def read(path):
    """Read a file after listing its directory.

    In some modes cached entries may be seconds old, and opendir(3) revalidates them.
    """
    assert path.name in os.listdir(path.parent)
    return path.read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("earlier", ["servers", "mounts"])
def test_an_outage_loses_nothing(last_release, stage, new_locker, wait_until, earlier):  # noqa: F811
    """The sessions become silent, and are reclaimed with their locks."""
    last, this = (LiveCluster(stage / "cluster", one) for one in (last_release, None))
    servers, mounts = (last, this) if earlier == "servers" else (this, last)
    servers.up("--chunkservers", 1)
    servers.down()
    set_session_lease(servers.directory, SHORT_LEASE)
    servers.up()
    other = servers.mount("other")
    points = [mounts.mount(mode, "--mode", mode) for mode in MODES]
    pids = [this.client_pid(point) for point in points]
    holders = [new_locker(point / f"{point.name}.lock") for point in points]
    writers = [new_locker(point / point.name) for point in points]
    for holder in holders:
        holder.must("flock('w')")

    def have_live_sessions():
        found = json.loads(this.call("clients", "list", this.directory, "--json").stdout)["clients"]
        return any(one["pid"] in pids and one["state"] != "silent" for one in found)

    assert have_live_sessions()
    try:
        for writer, pid in zip(writers, pids, strict=True):
            writer.must("sync()", "append(b'a' * 70_000)")
            os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: not have_live_sessions())
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    for point, holder, writer in zip(points, holders, writers, strict=True):
        holder.must("write(b'late')", "close()")
        writer.must("append(b'b')", "sync()", "close()")
        assert (other / point.name).read_bytes() == b"a" * 70_000 + b"b"
        (directory := point / f"{point.name}.d").mkdir()
        work_together(directory, other / directory.name)


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_metaservers_are_replaced_one_by_one(last_release, stage, wait_until):
    """A rolling upgrade, with one downgrade, under continuous writes.

    The states of the members stay equal, whichever member leads.
    """
    last, this = (LiveCluster(stage / "cluster", one) for one in (last_release, None))
    last.up("--metaservers", 3)
    mount = last.mount()
    over = threading.Event()
    written = []

    def write():
        while not over.is_set():
            path = mount / f"file-{len(written)}"
            path.write_bytes(b"%d" % len(written))
            written.append(path)

    def some_more(count=10):
        until = len(written) + count
        wait_until(lambda: len(written) >= until or not writer.is_alive())
        assert writer.is_alive(), "a write failed"

    def replace(name, release):
        pid = last.pids()[name]
        os.kill(pid, signal.SIGTERM)
        wait_for_end([pid], STOP_TIMEOUT_MS)
        some_more()
        release.up()
        some_more()
        wait_until(same)

    def same():
        said = this.call("cluster", "status", this.directory, "--verify", check=False)
        assert "differ" not in said.stdout, said.stdout
        return said.returncode == 0 and "are the same after log entry" in said.stdout

    writer = threading.Thread(target=write)
    writer.start()
    try:
        replace("meta-1", this)
        replace("meta-2", this)
        replace("meta-1", last)
        for name in ("meta-1", "meta-3", "chunk-1"):
            replace(name, this)
    finally:
        over.set()
        writer.join()
    assert [path.read_bytes() for path in written] == [b"%d" % n for n in range(len(written))]
    last.umount(mount)
