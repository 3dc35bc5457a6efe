"""Applications at work on a mount: unpacking, fio with verify, and the workload `namespace`.

The last is a call of `tidefs stress`. That command has no equivalent of the other two: its workload
`fio` makes 20 calls a second on 512 KiB, and its `--run` retains no tree for a comparison after the
last fault.
"""

import contextlib
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from tidefs.tests.campaign.steps import CampaignError, run, say
from tidefs.tests.campaign.trees import compare, local_copy, top_of
from tidefs.tests.live_cluster import TIDEFS, LiveCluster

PROGRAMS = frozenset({"tar", "fio", "names"})
NAMES_DURATION = "20s"


class Load:
    """Runs applications on a mount until stopped; the first error fails the campaign.

    Each program is restarted as soon as it exits, so that all of them run almost continuously.
    """

    def __init__(self, point: Path, tarball: Path) -> None:
        self.point = point
        self._tarball = tarball
        self._pristine = local_copy(tarball)
        self._environment = dict(os.environ)
        """A janitor kills the programs that inherit its later changes."""
        self._stop = threading.Event()
        self._complaints: list[str] = []
        self._running: set[str] = set()
        self._done = dict.fromkeys(sorted(PROGRAMS), 0)
        works = {"tar": self._unpack, "fio": self._fio, "names": self._names}
        self._threads = [
            threading.Thread(target=self._repeat, args=(name, work), name=name)
            for name, work in works.items()
        ]

    @property
    def complaints(self) -> list[str]:
        """The errors so far."""
        return list(self._complaints)

    @property
    def at_work(self) -> frozenset[str]:
        """The PROGRAMS that are currently running."""
        return frozenset(self._running)

    def check(self) -> None:
        """Raise CampaignError if any program has failed."""
        if self._complaints:
            raise CampaignError("\n".join(self._complaints))

    def start(self) -> None:
        """Start the programs."""
        for thread in self._threads:
            thread.start()

    def finish(self) -> None:
        """Wait for each program to exit, then compare. Raises CampaignError on any failure."""
        self._stop.set()
        for thread in self._threads:
            thread.join()
        try:
            self.check()
            say(", ".join(f"{name}: {count} times" for name, count in self._done.items()))
            self._compare()
        finally:
            shutil.rmtree(self._pristine.parent, ignore_errors=True)

    def _compare(self) -> None:
        """Verify the unpacked trees. A comparison at the end also detects earlier damage."""
        top = top_of(self._tarball)
        for number in range(self._done["tar"]):
            count = compare(self._pristine, self._unpacked(number) / top)
            say(f"tree {number + 1} that was unpacked: {count} entries identical")

    def _repeat(self, name: str, work: Callable[[int], None]) -> None:
        try:
            while not self._stop.is_set() or not self._done[name]:
                work(self._done[name])
                self._done[name] += 1
        except (CampaignError, OSError, subprocess.SubprocessError) as error:
            self._complaints.append(f"{name}: {error}")

    def _run(self, name: str, directory: Path, *command: str | Path) -> None:
        self._running.add(name)
        try:
            run(*command, cwd=directory, env=self._environment)
        finally:
            self._running.discard(name)

    def _unpacked(self, number: int) -> Path:
        return self.point / f"unpacked-{number}"

    def _unpack(self, number: int) -> None:
        directory = self._unpacked(number)
        directory.mkdir()
        self._run("tar", directory, "tar", "-xf", self._tarball)

    def _fio(self, number: int) -> None:
        directory = self.point / f"fio-{number}"
        directory.mkdir()
        self._run(
            "fio",
            directory,
            "fio",
            "--name=verify",
            f"--directory={directory}",
            "--rw=randrw",
            "--bsrange=4k-64k",
            "--size=64m",
            "--ioengine=psync",
            "--verify=crc32c",
            "--verify_fatal=1",
            "--do_verify=1",
            f"--randseed={number}",
            "--fallocate=none",
        )
        shutil.rmtree(directory)

    def _names(self, number: int) -> None:
        directory = self.point / f"names-{number}"
        directory.mkdir()
        self._run(
            "names",
            directory.parent,
            *TIDEFS,
            "stress",
            "--path",
            directory,
            "--workload",
            "namespace",
            "--duration",
            NAMES_DURATION,
        )
        directory.rmdir()


@contextlib.contextmanager
def under_load(cluster: LiveCluster, tarball: Path) -> Iterator[Load]:
    """Run the applications on a mount for the duration of the block."""
    load = Load(cluster.mount(), tarball.absolute())
    load.start()
    try:
        yield load
    finally:
        load.finish()
