"""The commands and the configuration of docs/recipes/samba.md, with Samba and real clients."""

import fcntl
import os
import re
from contextlib import closing
from itertools import count

import pytest
from tidefs.tests.exports.gateway import CLUSTER, STAFF, USERS, blocks
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.mount]

MOUNT, CHECK, *_, UNMOUNT = blocks("samba.md", "sh")
(CONFIGURATION,) = blocks("samba.md", "ini")
PASSWORD = "secret"
DATA = "/usr/bin/bash"
"""Large enough to be stored on a chunkserver."""


@pytest.fixture(scope="module")
def gateway(machine):
    machine.run(MOUNT)
    machine.path("/etc/samba/smb.conf").write_text(CONFIGURATION)
    for user in USERS:
        machine.run(f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -s -a {user}")
    machine.run("smbd --daemon")
    wait_until(lambda: "blocks available" in smbclient(machine, "ls"))
    return machine


@pytest.fixture
def other(gateway):
    """The shared directory on another mount."""
    return gateway.path("/srv/other/office")


@pytest.fixture
def client(gateway):
    from tidefs.tests.exports.smb_client import SmbClient  # noqa: PLC0415 - needs `test-full`

    with closing(SmbClient(gateway, "ann", PASSWORD)) as client:
        yield client


def smbclient(gateway, commands, user="ann"):
    """The output of the commands. The exit code of smbclient misses most errors."""
    login = f"//localhost/office -U {user}%{PASSWORD}"
    return gateway.run(f"smbclient {login} -c '{commands}'", check=False).stdout


def test_the_check_of_the_guide(gateway, other):
    output = gateway.run(f"export PASSWD={PASSWORD}\n{CHECK}").stdout
    assert f"{100 << 20} blocks of size 1024" in output
    created = (other / "check.txt").stat()
    assert (created.st_uid, created.st_gid, created.st_mode) == (USERS["ann"], STAFF, 0o100764)


def test_permissions_and_acls_hold_for_each_user(gateway, other):
    smbclient(gateway, "mkdir team; put /etc/passwd team/plan")
    write = f"put {DATA} team/plan"
    assert "NT_STATUS" not in smbclient(gateway, write, "bob")
    assert (other / "team/plan").read_bytes() == gateway.path(DATA).read_bytes()
    (other / "team/plan").chmod(0o700)
    assert "NT_STATUS_ACCESS_DENIED" in smbclient(gateway, write, "bob")
    login = f"//localhost/office team/plan -U ann%{PASSWORD}"
    gateway.run(f"smbcacls {login} --add 'ACL:GATEWAY\\bob:ALLOWED/0/FULL'")
    assert "system.posix_acl_access" in os.listxattr(other / "team/plan")
    assert "NT_STATUS" not in smbclient(gateway, write, "bob")


def test_an_open_file_has_no_oplock_and_shows_the_writes_of_another_mount(gateway, client, other):
    file = client.open("open")
    file.write(b"old", 0)
    assert re.search(r"RDWR +NONE +\S+ +open ", gateway.run("smbstatus --locks").stdout)
    (other / "open").write_bytes(b"newer")
    assert file.read(0, 100) == b"newer"


def test_a_change_on_another_mount_is_notified(gateway, client, other):
    smbclient(gateway, "mkdir watched")
    watcher, numbers = client.watch("watched"), count()

    def is_notified():  # the mount needs a moment to find the watch
        (other / "watched" / f"new{next(numbers)}").touch()
        return watcher.response_event.is_set()

    wait_until(is_notified)
    assert watcher.result[0]["file_name"].get_value().startswith("new")


def test_locks_exclude_those_of_another_mount(gateway, client, other):
    file = client.open("locked")
    file.write(bytes(30), 0)
    assert client.try_lock(file, 0, 10)
    with (other / "locked").open("r+b") as there:
        with pytest.raises(BlockingIOError):
            fcntl.lockf(there, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
        fcntl.lockf(there, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 20)
        assert not client.try_lock(file, 20, 10)
        file.close()
        fcntl.lockf(there, fcntl.LOCK_EX, 10, 0)
        assert "NT_STATUS_FILE_LOCK_CONFLICT" in smbclient(gateway, "get locked /dev/null")


def test_an_exceeded_quota_is_a_full_disk(gateway):
    gateway.run(f"tidefs quota set {CLUSTER} office --user bob --bytes 100KiB")
    assert "NT_STATUS_DISK_FULL" in smbclient(gateway, f"put {DATA} too-large", "bob")
    gateway.run(f"tidefs quota set {CLUSTER} office --user bob --bytes none")


def test_snapshots_are_previous_versions(gateway, other):
    scheduled = os.listdir(other / ".snapshots")[0]
    (other / "report").write_text("first draft\n")
    name = re.sub(r"\d{4}", "2020", scheduled, count=1)
    gateway.run(f"tidefs snapshot create /srv/files/office {name}")
    (other / "report").write_text("second draft\n")
    (version,) = re.findall(r"@GMT-2020\S+", smbclient(gateway, "allinfo report"))
    assert "first draft" in smbclient(gateway, f"get {version}/report -")


def test_a_deleted_file_is_in_the_trash(gateway, other):
    smbclient(gateway, "put /etc/passwd deleted")
    assert (other / "deleted").exists()
    smbclient(gateway, "rm deleted")
    assert not (other / "deleted").exists()
    (path,) = other.glob(".trash/*/deleted")
    assert "ann:x" in smbclient(gateway, f"get {path.relative_to(other)} -")


def test_open_files_locks_and_watches_survive_a_takeover(gateway, client, other):
    smbclient(gateway, "mkdir still-watched")
    watcher = client.watch("still-watched")
    file = client.open("taken-over")
    file.write(b"old", 0)
    assert client.try_lock(file, 0, 10)
    gateway.run(f"tidefs mount --takeover {CLUSTER} /srv/files")
    file.write(b"new", 3)
    assert file.read(0, 100) == (other / "taken-over").read_bytes() == b"oldnew"
    with (other / "taken-over").open("r+b") as there:
        with pytest.raises(BlockingIOError):
            fcntl.lockf(there, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
        file.close()
        fcntl.lockf(there, fcntl.LOCK_EX, 10, 0)
    (other / "still-watched/new").touch()
    wait_until(watcher.response_event.is_set)
    assert watcher.result[0]["file_name"].get_value() == "new"


def test_the_share_is_refused_while_nothing_is_mounted(gateway):
    wait_until(lambda: gateway.succeeds(UNMOUNT))
    assert "NT_STATUS_BAD_NETWORK_NAME" in smbclient(gateway, "ls")
    gateway.run(re.search(r"tidefs mount .*", MOUNT)[0])
    assert "blocks available" in smbclient(gateway, "ls")
