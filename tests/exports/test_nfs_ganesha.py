"""The commands and the configuration of docs/recipes/nfs-ganesha.md, with Ganesha and libnfs."""

import ctypes
import errno
import fcntl
import os
import re
from contextlib import ExitStack, closing

import pytest
from tidefs.tests.exports.gateway import CLUSTER, STAFF, USERS, blocks
from tidefs.tests.exports.nfs_client import NfsClient
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.mount]

MOUNT, CHECK, *_ = blocks("nfs-ganesha.md", "sh")
MOUNT_AGAIN = re.search(r"tidefs mount .*", MOUNT)[0]
(CONFIGURATION,) = blocks("nfs-ganesha.md", "text")
LOG = "/var/log/ganesha.log"
PID_FILE = "/run/ganesha/ganesha.pid"
CREATE = os.O_RDWR | os.O_CREAT
FORGET = "mount --internal-only -o remount /srv/office"
"""Evicts the unused dentries of this mount only; see tests/mount/test_handles.py."""


def start(gateway):
    """Start Ganesha without a record of earlier clients, for which it would wait 90 s."""
    gateway.run(f"rm -rf /var/lib/nfs/ganesha/*; : >{LOG}; ganesha.nfsd -L {LOG} -p {PID_FILE}")
    wait_until(lambda: "NFS SERVER INITIALIZED" in gateway.path(LOG).read_text())
    wait_until(lambda: "NOT IN GRACE" in gateway.path(LOG).read_text())


@pytest.fixture(scope="module")
def gateway(machine):
    machine.run(MOUNT)
    machine.path("/etc/ganesha/ganesha.conf").write_text(CONFIGURATION)
    start(machine)
    return machine


@pytest.fixture
def other(gateway):
    """The exported directory on another mount."""
    return gateway.path("/srv/other/office/shared")


@pytest.fixture
def connect(gateway):
    with ExitStack() as clients:
        yield lambda uid=USERS["ann"]: clients.enter_context(closing(NfsClient(gateway, uid)))


def read(client, path):
    return client.read(client.open(path, os.O_RDONLY))


def test_the_check_of_the_guide(gateway):
    assert gateway.run(CHECK).stdout == "hello\n"
    assert not re.search(r"Config File \(", gateway.path(LOG).read_text())


def test_permissions_hold_for_each_user(connect, other):
    ann = connect()
    ann.write(ann.open("/private", CREATE), b"mine")
    ann.call("chmod", "/private", 0o600)
    created = (other / "private").stat()
    assert (created.st_uid, created.st_gid) == (USERS["ann"], STAFF)
    assert (other / "private").read_bytes() == b"mine"
    for uid in (USERS["bob"], 0):
        with pytest.raises(PermissionError):
            read(connect(uid), "/private")
    (other / "private").chmod(0o640)
    assert read(connect(USERS["bob"]), "/private") == b"mine"


def test_changes_of_another_mount_are_seen_at_once(gateway, connect, other):
    listing = "nfs-ls 'nfs://10.0.0.9/office?version=4'"
    (other / "open").write_bytes(b"old")
    client = connect()
    file = client.open("/open", os.O_RDONLY)
    assert "appeared" not in gateway.run(listing).stdout
    (other / "open").write_bytes(b"newer")
    (other / "appeared").write_bytes(b"replacement")
    assert (client.size(file), client.read(file)) == (5, b"newer")
    assert "appeared" in gateway.run(listing).stdout
    (other / "appeared").rename(other / "open")
    assert read(connect(), "/open") == b"replacement"


def test_locks_exclude_those_of_another_mount(connect, other):
    with (other / "locked").open("wb") as there:
        os.fchmod(there.fileno(), 0o666)
        first, second = connect(), connect()
        file = first.open("/locked")
        first.lock(file, fcntl.F_WRLCK, 0, 10)
        with pytest.raises(BlockingIOError):
            fcntl.lockf(there, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
        first.lock(file, fcntl.F_UNLCK, 0, 10)
        fcntl.lockf(there, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
        with pytest.raises(OSError, match="NFS4ERR_DENIED"):
            second.lock(second.open("/locked"), fcntl.F_WRLCK, 0, 10)


def test_quotas(gateway, connect):
    bob, space = connect(USERS["bob"]), (ctypes.c_ulong * 32)()
    bob.call("statvfs", "/", space)
    _, block_bytes, block_count, *_ = space
    assert block_bytes * block_count == 100 << 30
    gateway.run(f"tidefs quota set {CLUSTER} office --user bob --bytes 1000")
    with pytest.raises(OSError, match="NFS4ERR_DQUOT"):
        bob.write(bob.open("/too-large", CREATE), bytes(2000))


def test_a_deleted_file_is_in_the_snapshot_and_in_the_trash(gateway, connect, other):
    (other / "deleted").write_bytes(b"kept")
    gateway.run("tidefs snapshot create /srv/office/shared monday")
    connect().call("unlink", "/deleted")
    assert read(connect(), "/.snapshots/monday/deleted") == b"kept"
    assert [path.read_bytes() for path in other.parent.glob(".trash/*/shared/deleted")] == [b"kept"]


def test_handles_survive_a_restart_of_ganesha_with_empty_kernel_caches(gateway, connect, other):
    (other / "a/b").mkdir(parents=True)
    for name in ("a/b/kept", "a/b/removed"):
        (other / name).write_bytes(b"found")
    client = connect()
    kept, removed = (client.open(f"/a/b/{name}", os.O_RDONLY) for name in ("kept", "removed"))
    gateway.stop(PID_FILE)
    (other / "a/b/removed").unlink()
    (other / "a").rename(other / "moved")
    gateway.run(FORGET)
    start(gateway)
    assert connect().size(kept) == 5
    with pytest.raises(OSError, match="NFS4ERR_STALE") as caught:
        connect().size(removed)
    assert caught.value.errno == errno.ESTALE


def test_handles_and_locks_survive_a_takeover(gateway, connect, other):
    (other / "second").write_bytes(b"found")
    with (other / "taken-over").open("w+b") as there:
        os.fchmod(there.fileno(), 0o666)
        client = connect()
        file, second = client.open("/taken-over"), connect().open("/second", os.O_RDONLY)
        client.write(file, b"old")
        client.lock(file, fcntl.F_WRLCK, 0, 10)
        gateway.run(f"tidefs mount --takeover {CLUSTER} /srv/office; {FORGET}")
        client.write(file, b"new", 3)
        assert client.read(file) == there.read() == b"oldnew"
        assert connect().size(second) == 5
        with pytest.raises(BlockingIOError):
            fcntl.lockf(there, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
        client.lock(file, fcntl.F_UNLCK, 0, 10)
        fcntl.lockf(there, fcntl.LOCK_EX, 10, 0)


def test_nothing_is_exported_while_nothing_is_mounted(gateway, connect):
    assert "is in use" in gateway.run("tidefs umount /srv/office", check=False).stdout
    gateway.stop(PID_FILE)
    gateway.run("tidefs umount /srv/office")
    start(gateway)
    assert "Could not create export" in gateway.path(LOG).read_text()
    with pytest.raises(FileNotFoundError):
        connect()
    gateway.run(f"{MOUNT_AGAIN}; kill -HUP $(cat {PID_FILE})")
    wait_until(lambda: gateway.succeeds(CHECK))
