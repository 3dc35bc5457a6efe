"""Brings a real mount into a state in which it has acknowledged changes that no server has."""

import contextlib
import os
import select
import signal
import subprocess
import sys
import threading

from tidefs.tests.live_cluster import kill_and_wait

LARGE = bytes(range(256)) * 8_000
"""More than the journal copies before a close."""


def leased_directory(point, name="work"):
    """A new directory, in which the mount buffers changes."""
    directory = point / name
    directory.mkdir()
    for number in range(3):
        with (directory / f"warm{number}").open("wb") as file:
            file.write(LARGE[:100_000])
            file.flush()
            os.fsync(file.fileno())
    return directory


@contextlib.contextmanager
def last_moment(cluster):
    """The servers do nothing during the block, and are killed after it. The block must be short:
    a mount stops buffering when they are late."""
    pids = cluster.pids().values()
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        kill_and_wait(*pids)


_PROGRAM = """
import fcntl, os, sys
from concurrent.futures import ThreadPoolExecutor
background = ThreadPoolExecutor(8).submit
LARGE = bytes(range(256)) * 8_000
os.chdir(sys.argv[1])
for line in sys.stdin:
    try:
        exec(line)
        print("", flush=True)
    except Exception as error:
        print(repr(error), flush=True)
"""


class Program:
    """A process that runs statements in a directory. The test must not have the files open: each
    command that it starts would close them, and wait for the servers."""

    def __init__(self, directory):
        command = [sys.executable, "-c", _PROGRAM, directory]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._process.kill()  # no wait: its exit closes files, which may need the servers
        self._process.stdin.close()
        self._process.stdout.close()
        threading.Thread(target=self._process.wait, daemon=True).start()

    def error_of(self, statement):
        """Empty if it succeeds."""
        print(statement, file=self._process.stdin, flush=True)
        assert select.select([self._process.stdout], [], [], 40)[0], f"{statement} hangs"
        return self._process.stdout.readline().strip()

    def do(self, *statements):
        for statement in statements:
            assert not self.error_of(statement), statement
