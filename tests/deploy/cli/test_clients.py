"""``tidefs clients`` with real mounts."""

import errno
import fcntl
import json
import os
import signal
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from tidefs.deploy.admin.reports.client_sessions import sessions_named
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.waiting import wait_until


def run(*words, code=Exit.OK):
    done = CliRunner().invoke(tidefs, ["clients", *map(str, words)])
    assert done.exit_code == code, done.output
    return done.output


def listed(cluster):
    return json.loads(run("list", cluster.directory, "--json"))["clients"]


def is_free(path):
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def closes(file):
    """Whether fsync and close succeed."""
    try:
        try:
            os.fsync(file)
        finally:
            os.close(file)
    except OSError:
        return False
    return True


@pytest.mark.mount
@pytest.mark.parametrize(
    "mode", ["strict", *(pytest.param(one, marks=pytest.mark.full) for one in ("afs", "coda"))]
)
def test_an_evicted_mount_loses_its_lock_reports_it_and_reconnects(make_cluster, mode):
    cluster = make_cluster().start(session_lease="1h")
    assert run("list", cluster.directory) == "no clients\n"
    ann, bob = cluster.mount("ann", "--mode", mode), cluster.mount("bob")
    (ann / "file").write_bytes(b"old" * 20_000)
    file = os.open(ann / "file", os.O_RDWR)
    unlocked = os.open(ann / "unlocked", os.O_WRONLY | os.O_CREAT)
    try:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert not is_free(bob / "file")
        [holder] = [one for one in listed(cluster) if one["locks"]]
        assert (holder["host"], holder["state"]) == (os.uname().nodename, "connected")
        os.write(file, b"unsynced")
        os.write(unlocked, b"new" * 20_000)
        assert "--yes" in run("evict", cluster.directory, holder["session"], code=Exit.USAGE)
        run("evict", cluster.directory, "nobody", "--yes", code=Exit.FAILURE)
        assert "access remove" in run("evict", cluster.directory, holder["session"], "--yes")
        assert is_free(bob / "file")
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):  # noqa: PT012
            os.write(file, b"late")
            os.fsync(file)
    finally:
        is_reported_safe = closes(unlocked)
        closes(file)
    if is_reported_safe:
        wait_until(lambda: (bob / "unlocked").exists() and (bob / "unlocked").stat().st_size)
        assert (bob / "unlocked").read_bytes() == b"new" * 20_000
    assert b"late" not in (bob / "file").read_bytes()
    [log] = (cluster.directory / "mounts").glob("*ann.log")
    assert "evicted by an administrator" in log.read_text()
    (ann / "new").write_text("back")
    wait_until((bob / "new").exists)


@pytest.mark.mount
@pytest.mark.full
def test_the_eviction_of_a_frozen_mount_waits_for_its_lease(make_cluster):
    cluster = make_cluster().start(session_lease="6s")
    ann = cluster.mount("ann")
    [client] = listed(cluster)
    os.kill(client["pid"], signal.SIGSTOP)
    try:
        assert "evicted session" in run("evict", cluster.directory, client["host"], "--yes")
        assert listed(cluster) == []
    finally:
        os.kill(client["pid"], signal.SIGCONT)
    (ann / "new").write_text("back")


@pytest.mark.mount
def test_a_mount_point_selects_its_cluster(make_cluster):
    cluster = make_cluster().start()
    point = cluster.mount("ann")
    [client] = json.loads(run("list", point, "--json"))["clients"]
    assert client["session"] == listed(cluster)[0]["session"]


def test_an_address_selects_sessions_by_address_not_by_host_name():
    real = SimpleNamespace(session=1, access="", host="a", address="tcp:10.0.0.5:4711")
    other = SimpleNamespace(session=2, access="", host="10.0.0.5", address="tcp:10.0.0.55:1")
    for word in ("10.0.0.5", "10.0.0.5:4711", real.address):
        assert sessions_named([real, other], word) == [real]
