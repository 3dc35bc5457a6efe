"""Programs on a real mount in mode coda, whose metaserver stalls for a while."""

import os
import shutil
import signal
import sqlite3
import subprocess

import pytest

pytestmark = pytest.mark.mount


@pytest.fixture
def laptop(make_cluster, stage, monkeypatch):
    """A cluster, and a mount in mode coda."""
    monkeypatch.setenv("XDG_STATE_HOME", str(stage / "cache"))
    cluster = make_cluster()
    return cluster, cluster.mount("mnt", "--mode", "coda")


def test_programs_continue_while_the_metaserver_stalls(laptop, wait_until):
    """A database and a log stay open throughout, while other programs use a git repository."""
    cluster, point = laptop
    database = sqlite3.connect(point / "db", isolation_level=None)
    database.execute("create table numbers(number)")
    log = os.open(point / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def note(number):
        database.execute("insert into numbers values(?)", (number,))
        os.write(log, b"%d\n" % number)

    note(1)
    pid = next(iter(cluster.pids("metaserver").values()))
    os.kill(pid, signal.SIGSTOP)
    try:
        note(2)
        (point / "work").mkdir()
        (point / "work" / "file").write_text("content")
        if shutil.which("git"):
            words = ["git", "-C", str(point / "work"), "-c", "user.name=a", "-c", "user.email=a@b"]
            for command in (["init", "-q"], ["add", "."], ["commit", "-qm", "one"], ["fsck"]):
                subprocess.run([*words, *command], check=True, capture_output=True)
        note(3)
    finally:
        os.kill(pid, signal.SIGCONT)
    other = cluster.mount("other")
    wait_until((other / "work" / "file").exists)
    note(4)
    wait_until(lambda: (other / "log").read_text() == "1\n2\n3\n4\n")
    found = database.execute("select number from numbers").fetchall()
    assert found == [(1,), (2,), (3,), (4,)]
    assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
    database.close()
    os.close(log)
    assert (other / "db").read_bytes() == (point / "db").read_bytes()
    assert sorted(os.listdir(other)) == ["db", "log", "work"]
