"""Counts the elections of three metaservers under load, beside four busy loops.

    python tests/bench/busy_elections.py [MINUTES] [ELECTION_PATIENCE]

Each loop has a session of its own, like each server, so that the scheduler's automatic groups
(sched(7)) do not favour the servers.
"""

import itertools
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from tidefs.tests.conftest import LiveCluster, Stage

BUSY_LOOPS = 4
SIZES = 100, 100, 100_000, 2_000_000


def write_files(directory, size, until_s):
    directory.mkdir()
    for number in itertools.count():
        if time.monotonic() > until_s:
            break
        with open(directory / str(number % 100), "wb", 0) as file:
            file.write(bytes(size))
            os.fsync(file.fileno())
    return number


def terms(cluster):
    """The number of times that a metaserver has become the leader."""
    logs = cluster.directory.glob("meta-*/log")
    return sum(log.read_text().count("this metaserver leads term") for log in logs)


def main(minutes="10", patience=""):
    with tempfile.TemporaryDirectory() as top, ExitStack() as stack:
        stack.enter_context(closing(Stage(Path(top))))
        settings = {"election_patience": patience} if patience else {}
        cluster = LiveCluster(Path(top) / "cluster").start(3, 3, 3, background=True, **settings)
        point, before = cluster.mount(), terms(cluster)
        assert before
        for _ in range(BUSY_LOOPS):
            loop = subprocess.Popen(["sh", "-c", "while :; do :; done"], start_new_session=True)
            stack.callback(stack.enter_context(loop).kill)
        until_s = time.monotonic() + 60 * float(minutes)
        with ThreadPoolExecutor(len(SIZES)) as threads:
            directories = (point / str(at) for at in range(len(SIZES)))
            files = sum(threads.map(write_files, directories, SIZES, itertools.repeat(until_s)))
        elections = terms(cluster) - before
    sys.stdout.write(f"{minutes} min, {files} synced files, {elections} elections\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
