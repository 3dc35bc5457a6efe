"""Mounts one cluster temporarily, several times in each mode.

On exit, the test files are removed, also from the trash, and the mounts are always unmounted.
"""

import os
import shutil
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ....fs.ports.randomness import RealRandomness
from ...admin.restores.trash import purge_below
from ...interruption import interruption
from ...local_cluster.client_start import starts_max, unwritable_root
from ...local_cluster.cluster_directory import Echo
from .clients import ClientProcess
from .lanes import Lane
from .plan import Plan
from .steps import NAMES

DIRECTORY_PREFIX = "tidefs-semantics-"
"""The name prefix of the test directory in the root of the file system."""

CACHE = "cache"
"""The cache home of all clients, beside the mount points."""

REMOVAL_MAX_S = 30

_randomness = RealRandomness()


class Site(NamedTuple):
    """The mount points of each mode, and the name of the test directory in the root."""

    points: Mapping[str, Sequence[Path]]
    directory: str


@contextmanager
def mounted(source: str, plans: Sequence[Plan], echo: Echo) -> Iterator[Site]:
    """Yield the mounts of SOURCE that the plans need, with a new directory in the root of the file
    system and a subdirectory for each share.

    The root and the new directory do not change until the end. A change would recall the leases of
    all mounts, and add round trips to their steps. Failure if mounting or creating a directory
    fails.
    """
    resources = _Resources(echo)
    try:
        try:
            yield resources.set_up(source, plans)
        finally:
            try:
                resources.release()
            except KeyboardInterrupt:
                echo("removing the test files and unmounting; interrupt again to skip the wait")
                resources.release()
                raise
    finally:
        with interruption.held():
            resources.discard()


class _Resources:
    """Everything that must be removed at the end, recorded before it is created."""

    def __init__(self, echo: Echo) -> None:
        self._echo = echo
        self._top: Path | None = None
        self._clients: list[ClientProcess] = []
        self._directory: Path | None = None
        """The test directory on the first mount, which never goes offline."""

    def set_up(self, source: str, plans: Sequence[Plan]) -> Site:
        with interruption.held():  # or the directory would exist without being recorded
            top = self._top = Path(tempfile.mkdtemp(prefix=DIRECTORY_PREFIX))
        interruption.check()
        points = {
            plan.mode: [top / f"{plan.mode}-{name}" for name in NAMES[: plan.mounts]]
            for plan in plans
        }
        self._clients = [
            ClientProcess(source, mode, point, top / CACHE)
            for mode in points
            for point in points[mode]
        ]
        self._mount_all()
        name = f"{DIRECTORY_PREFIX}{_randomness.bytes(4).hex()}"
        directory = self._directory = self._clients[0].point / name
        try:
            directory.mkdir(mode=0o700)
            for share in (share for plan in plans for share in plan.shares):
                (directory / share.directory).mkdir()
        except OSError as error:
            raise unwritable_root(error.strerror or str(error)) from None
        return Site(points, name)

    def _mount_all(self) -> None:
        starting: list[ClientProcess] = []
        for client in self._clients:
            if len(starting) >= starts_max():
                starting.pop(0).wait_mounted()
            client.start()
            starting.append(client)
        for client in starting:
            client.wait_mounted()

    def release(self) -> None:
        """Remove the test directory and end the clients; a repeated call continues the work. The
        first mount ends last, so that no other mount changes the directory during the removal."""
        if self._directory is not None:
            _end(self._clients[1:])
            if _remove(self._directory):
                directory, self._directory = self._directory, None
                self._purge(directory)
        _end(self._clients)

    def _purge(self, directory: Path) -> None:
        is_purged = False
        try:
            is_purged = _purge(directory)
        finally:
            if not is_purged:
                self._echo(
                    "the trash may hold files of the tests:"
                    f" `tidefs trash empty MOUNTPOINT/{directory.name}`"
                )

    def discard(self) -> None:
        """Remove what is left on this machine, without waiting for the servers."""
        for client in self._clients:
            client.discard(self._echo)
        if self._top is not None:
            shutil.rmtree(self._top / CACHE, ignore_errors=True)
            with suppress(OSError):
                self._top.rmdir()
        if self._directory is not None:
            self._echo(
                f"{self._directory.name} in the root of the file system could not be removed:"
                " remove it yourself"
            )


def _end(clients: Sequence[ClientProcess]) -> None:
    """End the clients concurrently. The wait ends with the first client that does not exit."""
    for client in clients:
        client.request_end()
    all(client.wait_ended() for client in clients)


def _remove(directory: Path) -> bool:
    """Remove the directory, and return whether it is gone. A separate thread does the work: during
    an outage, the call blocks and ignores Ctrl-C. The directory of each run has its own timeout,
    because many rounds leave many files."""
    lane = Lane("removal")
    try:
        runs = lane.start(lambda: list(directory.glob("*/*"))).result(REMOVAL_MAX_S)
        for path in (*runs, directory):
            lane.start(partial(shutil.rmtree, path, ignore_errors=True)).result(REMOVAL_MAX_S)
        return lane.start(lambda: not os.path.lexists(directory)).result(REMOVAL_MAX_S)
    except (TimeoutError, OSError):
        return False
    finally:
        lane.close()


def _purge(directory: Path) -> bool:
    """Purge the removed directory from the trash, in a thread, for as long as that progresses."""
    lane, advanced = Lane("purge"), threading.Event()
    purged = lane.start(lambda: purge_below(directory.resolve(), lambda count: advanced.set()))
    lane.close()
    while True:
        try:
            return purged.result(REMOVAL_MAX_S)
        except TimeoutError:
            if not advanced.is_set():
                return False
            advanced.clear()
