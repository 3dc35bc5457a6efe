"""Programs that work on a mount again and again, and check their bytes."""

import shutil
import subprocess
import threading

from tidefs.tests.tidy.packages import ROOT


class Repeated(threading.Thread):
    """Does a round of work again and again; ``work(number)`` returns what went wrong."""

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
    """An archive is unpacked and compared with what comes out."""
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
    """fio(1) writes blocks with checksums at random places, and verifies them."""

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
    """What a program says."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    said = done.stderr + done.stdout
    return "" if only_if_it_fails and done.returncode == 0 else said
