"""Open tails (`docs/design/synced-appends.md`) beside processes of the last release."""

import json
import os
from contextlib import contextmanager, suppress

import pytest
from tidefs.tests.live_cluster import LiveCluster, kill_and_wait
from tidefs.tests.mount.round_trips import round_trips
from tidefs.tests.mount.synced_files import (
    SETTINGS,
    Database,
    Log,
    inode_and_size,
    recovered_sizes,
    writing,
)
from tidefs.tests.mount.synced_writer import record
from tidefs.tests.released.source import LAST_RELEASE, unpack

pytestmark = [pytest.mark.mount, pytest.mark.slow]

SYNCS_MAX = 200
KILLS_MAX = 5


@pytest.fixture
def this(make_cluster):
    """A cluster of this release, in which each chunkserver has every chunk."""
    return make_cluster(
        chunkservers=2, replicas=2, repair_after="1s", move_rate="32 MiB", **SETTINGS
    )


@pytest.fixture
def earlier(this):
    """The same cluster, with the commands of the last release."""
    return LiveCluster(this.directory, unpack(LAST_RELEASE))


class Logger:
    """Appends to a log through a mount of this release."""

    def __init__(self, log, mount, descriptor):
        self._log, self._mount, self._descriptor = log, mount, descriptor

    def sync(self):
        data = record(0, len(self._log.data))
        assert os.write(self._descriptor, data) == len(data)
        os.fsync(self._descriptor)
        self._log.data += data

    def get_ahead(self):
        """Sync records until the metaservers have not heard of the last."""
        for _ in range(SYNCS_MAX):
            before = round_trips(self._mount)
            self.sync()
            after = round_trips(self._mount)
            if {name for name in after if after[name] != before.get(name)} == {"WriteChunk"}:
                return
        pytest.fail(f"no tail was opened: {after}")


@contextmanager
def logging_to(log, mount):
    descriptor = os.open(mount / log.NAME, os.O_WRONLY | os.O_APPEND)
    try:
        yield Logger(log, mount, descriptor)
    finally:
        with suppress(OSError):  # the mount may be dead
            os.close(descriptor)


# --- a mount of the last release


def read(log, mount):
    log.check(mount)


def append(log, mount):
    log.append(mount, b"from the last release\n")


def truncate(log, mount):
    """The new end is within the last record, so above the logged size."""
    log.data = log.data[:-5]
    os.truncate(mount / log.NAME, len(log.data))


def new_log(mount):
    """A chunk gets no tail while another mount holds a grant for it, so each use has a new log."""
    (mount / Log.NAME).unlink(missing_ok=True)
    return Log(mount)


def test_an_earlier_mount_uses_the_log_of_a_live_writer(this, earlier):
    mount, other = this.mount(), earlier.mount("earlier")
    for use in (read, append, truncate):
        log = new_log(mount)
        with logging_to(log, mount) as logger:
            logger.get_ahead()
            use(log, other)
            logger.sync()
            log.check(other)
            log.check(mount)


def test_an_earlier_mount_uses_the_log_of_a_killed_writer(this, earlier):
    other = earlier.mount("earlier")

    def use_after_kill(use):
        """Returns False if the mount has logged the size just before its death."""
        mount = this.mount()
        log, pid = new_log(mount), this.client_pid(mount)
        inode, _ = inode_and_size(mount / log.NAME)
        with logging_to(log, mount) as logger:
            logger.get_ahead()
            kill_and_wait(pid)
        size = len(log.data)
        use(log, other)
        log.check(other)
        return (inode, size) in recovered_sizes(this)

    for use in (read, append, truncate):
        assert any(use_after_kill(use) for _ in range(KILLS_MAX))


def test_a_killed_earlier_mount_loses_nothing(this, earlier):
    """It continues a log whose tail another mount has open."""
    mount, other = this.mount(), earlier.mount("earlier")
    files = log, _ = Log(mount), Database(mount)
    pid = this.client_pid(other)
    with logging_to(log, mount) as logger:
        logger.get_ahead()
        with writing(other, 1, *files) as writer:
            writer.wait_for(20)
            kill_and_wait(pid)
            writer.wait_for_failure()
    for reader in (mount, earlier.mount("earlier")):
        for file in files:
            file.check(reader)


# --- a chunkserver of the last release


def add_earlier_chunkserver(this, earlier):
    earlier.call("chunkserver", "add", this.directory)
    this.healthy()


def test_a_killed_writer_loses_nothing_beside_an_earlier_chunkserver(this, earlier):
    """Only the replica of the earlier release survives."""
    add_earlier_chunkserver(this, earlier)
    this.call("cluster", "set", this.directory, "--replicas", 3)
    mount, pids = this.mount(), this.pids()
    log, pid = Log(mount), this.client_pid(mount)
    with writing(mount, 1, log) as writer:
        writer.wait_for(30)
        assert "OpenTail" in round_trips(mount)
        kill_and_wait(pid, pids["chunk-1"], pids["chunk-2"])
        writer.wait_for_failure()
    log.check(this.mount())


@pytest.mark.parametrize("writer", ["idle", "busy", "killed"])
@pytest.mark.parametrize("replica", ["lost", "drained"])
def test_a_replica_with_an_open_tail_moves_to_an_earlier_chunkserver(
    this, earlier, replica, writer, wait_until
):
    """In the end, that chunkserver has the only replica."""
    mount, pids = this.mount(), this.pids()
    log, pid = Log(mount), this.client_pid(mount)

    def has_moved():
        if writer == "busy":
            logger.sync()
        said = this.call("chunkserver", "list", this.directory, "--json", check=False).stdout
        return any(
            one["name"] == "chunk-3" and one["chunks"] for one in json.loads(said)["chunkservers"]
        )

    with logging_to(log, mount) as logger:
        logger.get_ahead()
        add_earlier_chunkserver(this, earlier)
        logger.get_ahead()
        if writer == "killed":
            kill_and_wait(pid)
        if replica == "lost":
            kill_and_wait(pids["chunk-1"])
        else:
            this.call("chunkserver", "drain", this.directory, "chunk-1")
        wait_until(has_moved)
        if writer != "killed":
            for _ in range(10):
                logger.sync()
            kill_and_wait(pid)
    kill_and_wait(pids["chunk-2"], *([pids["chunk-1"]] if replica == "drained" else []))
    log.check(this.mount())
