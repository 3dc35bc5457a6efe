"""Workloads that run repeatedly on a mount and verify their data."""

import shutil
import subprocess
import threading

from tidefs.tests.tidy.packages import ROOT


class Repeated(threading.Thread):
    """Repeats a round of work in a thread; ``work(number)`` returns a failure message, if any."""

    def __init__(self, work):
        super().__init__(daemon=True)
        self.rounds = 0
        self.failure = ""
        self._work = work
        self._stop_asked = threading.Event()

    def run(self):
        while not (self._stop_asked.is_set() or self.failure):
            self.failure = self._work(self.rounds)
            self.rounds += 1

    def stop(self):
        self._stop_asked.set()
        self.join()


def unpacking(directory, point):
    """Return a workload that unpacks an archive and compares the result with the archive."""
    archive = directory / "source.tar"
    packed = ["docs", "fs", "metaserver"]
    subprocess.run(
        ["tar", "-cf", archive, "--exclude=__pycache__", "-C", ROOT, *packed], check=True
    )

    def work(number):
        unpacked = point / f"unpacked-{number}"
        unpacked.mkdir()
        said = "".join(
            run("tar", *command, "-C", unpacked) for command in (["-xf", archive], ["-df", archive])
        )
        shutil.rmtree(unpacked)
        return said

    return work


def fio(point):
    """Return a workload in which fio(1) writes and verifies checksummed blocks at random
    offsets."""

    def work(number):
        job = ["--name=verified", f"--directory={point}", "--size=16m", "--bsrange=4k-256k"]
        checks = ["--rw=randwrite", "--verify=crc32c", "--verify_fatal=1", f"--randseed={number}"]
        return run(
            "fio",
            "--output-format=terse",
            "--verify_state_save=0",
            *job,
            *checks,
            only_if_it_fails=True,
        )

    return work


def run(*command, only_if_it_fails=False):
    """Run a program and return its output."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    said = done.stderr + done.stdout
    return "" if only_if_it_fails and done.returncode == 0 else said
