"""The mount services of a node, which find each other in a shared directory.

Each service has a number that is higher than those of all running services::

    N.lock        locked (flock(2)) while the service runs
    N.sock        its socket
    N.stopping    exists once the service has received SIGTERM

The *current* service receives the calls and takes over all mounts. It is the newest one that is not
stopping, or else the newest one. No process id is used, because each service has its own container.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from ....fs import local_paths
from ...local_cluster.cluster_directory import os_failures


class ServiceFiles(NamedTuple):
    """The files of one mount service."""

    directory: Path
    number: int

    @property
    def lock(self) -> Path:
        return self.directory / f"{self.number}.lock"

    @property
    def socket(self) -> Path:
        return self.lock.with_suffix(".sock")

    @property
    def stopping(self) -> Path:
        return self.lock.with_suffix(".stopping")

    def is_running(self) -> bool:
        try:
            with self.lock.open() as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except FileNotFoundError:
            pass
        return False

    def remove(self) -> None:
        for path in (self.socket, self.stopping, self.lock):
            path.unlink(missing_ok=True)


def running(directory: Path) -> list[ServiceFiles]:
    """The running services, the current one first."""
    found = [entry for entry in _entries(directory) if entry.is_running()]
    return sorted(found, key=lambda entry: (local_paths.exists(entry.stopping), -entry.number))


@contextmanager
def registered(directory: Path) -> Iterator[ServiceFiles]:
    """Register this process and its forks as the newest service, and remove dead entries."""
    with os_failures(directory):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        guard = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(guard, fcntl.LOCK_EX)
            others = _entries(directory)
            entry = ServiceFiles(
                directory, 1 + max((service.number for service in others), default=0)
            )
            for other in others:
                if not other.is_running():
                    other.remove()
            file = entry.lock.open("w")
            fcntl.flock(file, fcntl.LOCK_EX)
        finally:
            os.close(guard)
    with file:
        try:
            yield entry
        finally:
            entry.remove()


def _entries(directory: Path) -> list[ServiceFiles]:
    stems = (path.stem for path in directory.glob("*.lock"))
    return [ServiceFiles(directory, int(stem)) for stem in stems if stem.isdecimal()]
