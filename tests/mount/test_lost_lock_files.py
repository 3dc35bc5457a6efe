"""A program whose lock file has got a second owner makes no further change."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest
from tidefs.tests.mount.lock_processes import SHORT_LEASE

pytestmark = [pytest.mark.mount, pytest.mark.ci]

SCRIPT = """
try() { "$@" 2>&- && echo done || echo refused; }
read line; mkdir lock; echo locked; read line
try touch late; try rmdir lock; try touch afterwards
"""
PROGRAM = """
import os
def attempt(call, *arguments):
    try:
        call(*arguments)
        print("done")
    except OSError:
        print("refused")
input(); os.symlink("owner", "link"); print("locked", flush=True); input()
attempt(os.mknod, "late"); attempt(os.unlink, "link"); attempt(os.mknod, "later")
"""


def test_a_holder_is_fenced_until_it_releases_the_name(make_cluster):
    """The second mount first appears during the outage. It keeps one lock, and releases the other.
    The script's mkdir(1) has ended by then."""
    cluster = make_cluster(session_lease=SHORT_LEASE)
    one = cluster.mount("one")
    client = cluster.client_pid(one)
    (jobs := one / "jobs").mkdir()
    with ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        holders = [
            stack.enter_context(
                subprocess.Popen(command, cwd=jobs, start_new_session=True, **pipes)
            )
            for command in (["sh", "-c", SCRIPT], [sys.executable, "-Ic", PROGRAM])
        ]
        for name in "123":
            (jobs / name).touch()
        subprocess.run(["sync", jobs], check=True)
        for holder in holders:
            holder.stdin.write(b"\n")
        assert [holder.stdout.readline() for holder in holders] == [b"locked\n"] * 2
        os.kill(client, signal.SIGSTOP)
        try:
            theirs = cluster.mount("two") / "jobs"
            if {"lock", "link"} & set(os.listdir(theirs)):
                pytest.skip("the mount has sent a claim before it was stopped")
            (theirs / "lock").mkdir()
            (theirs / "link").symlink_to("colleague")
            (theirs / "link").unlink()
        finally:
            os.kill(client, signal.SIGCONT)
        script, program = (holder.communicate(b"\n")[0].split() for holder in holders)
    assert script == [b"refused", b"refused", b"done"]
    assert program == [b"refused", b"done", b"done"]
    assert set(os.listdir(theirs)) == {*"123", "lock", "afterwards", "later"}
