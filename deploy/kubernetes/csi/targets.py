"""Finds and probes the driver's mounts on this machine, and locks their mount points.

The mount table does not name the volume of a mount, so the volume comes from the status file of the
client. The option ``cache_dir``, which contains the driver's name, marks the mounts of a driver.
"""

import errno
import fcntl
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from ....client.coda.disconnected.phases import State
from ....client.fuse import mountinfo
from ....client.fuse.mountinfo import Mount
from ....client.mount import status_file
from ....client.mount.status_file import status_of
from ....client.options import MountOptions, parse_options
from ....fs.errors import TideError
from ...admin.mounts.client import connection_of
from ...admin.offline.connection_format import describe_backlog, describe_pause, unresolved
from ...terminal.console import shell_word
from .errors import CallError
from .jobs import Jobs, RequestJob

ANSWER_S = 10.0
"""The time within which a mount must answer. It covers the election of a leader."""
DISCONNECTED = (errno.ENOTCONN, errno.ECONNABORTED)


class Condition(NamedTuple):
    """The space of a mount, if it answers, and the cause and remedy of any problem."""

    space: os.statvfs_result | None
    problem: str


class Probes:
    """Calls statfs(2), which the kernel never answers from a cache. A mount that hangs blocks one
    thread, however often it is probed."""

    def __init__(self) -> None:
        self._jobs = Jobs()

    def is_dead(self, mount: Mount) -> bool:
        """Whether the client of a mount has died, so that the kernel refuses every call."""
        if status_of(mount) is not None:
            return False
        answer = self._probe(mount, ANSWER_S)
        return isinstance(answer, OSError) and answer.errno in DISCONNECTED

    def condition(self, mount: Mount, wait_s: float) -> Condition:
        """The condition of a mount."""
        answer = self._probe(mount, min(wait_s, ANSWER_S))
        if answer is None:
            return Condition(None, "the mount does not answer: run `tidefs status` for the cluster")
        if not isinstance(answer, OSError):
            return Condition(answer, _offline_problem(mount))
        if answer.errno in DISCONNECTED:
            return Condition(None, "the client of the mount has ended: delete the pod")
        return Condition(None, f"the mount fails ({answer.strerror}): was the volume removed?")

    def _probe(self, mount: Mount, wait_s: float) -> os.statvfs_result | OSError | None:
        def work(job: RequestJob) -> os.statvfs_result | OSError:
            try:
                return os.statvfs(mount.point)
            except OSError as error:
                return error

        try:
            return self._jobs.run([mount], mount, wait_s, work)
        except CallError:
            return None


def _offline_problem(mount: Mount) -> str:
    """A mount in mode coda answers without servers, and may have conflicts."""
    connection = connection_of(mount)
    if connection is not None and connection.state == State.DISCONNECTED.value:
        return f"the mount is offline; {describe_backlog(connection)}"
    if connection is not None and connection.paused:
        return describe_pause(connection)
    if connection is not None and connection.conflicts:
        conflicts = unresolved(connection.conflicts, connection.refused)
        return f"{conflicts}: see `tidefs conflicts list {shell_word(mount.point)}`"
    return ""


LOCK_FILE = "csi.lock"


def resolved(path: str) -> str:
    """The form in which the mount table shows a path. The last component is not accessed, because
    a mount on it may hang."""
    parent, name = os.path.split(os.path.normpath(path))
    return os.path.join(os.path.realpath(parent), name)


def options_of(mount: Mount) -> MountOptions | None:
    """The options of a TideFS mount, even if its client has died; None if they are unknown."""
    status = status_file.last_status_of(mount) if mount.is_tidefs else None
    try:
        return None if status is None else parse_options(status.options)
    except TideError:  # an option of another release
        return None


@contextmanager
def locked(point: str) -> Iterator[int]:
    """Wait for the lock on a mount point, which all drivers of the machine respect.

    The lock is one byte of a file, and belongs to the open file that the block receives
    (F_OFD_SETLKW in fcntl(2)). A command that inherits this file retains the lock if the driver is
    killed, so a restarted driver waits for that command.
    """
    path = status_file.runtime_directory() / LOCK_FILE
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        offset = int(_digest(point)[:15], 16)
        flock = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0)
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLKW, flock)
        yield descriptor
    finally:
        os.close(descriptor)


class Targets:
    """The mounts of one driver. ``caches``: the directory for the file caches of all drivers."""

    def __init__(self, driver: str, caches: Path) -> None:
        self._driver = driver
        self._caches = caches

    def cache_directory(self, point: str) -> Path:
        """The directory for the file caches of the mount on ``point``."""
        return self._caches / self._driver / _digest(point)[:32]

    def is_own(self, options: MountOptions) -> bool:
        """Whether this driver has created a mount with these options."""
        return Path(options.cache_directory or "").parent.name == self._driver

    def mounts(self) -> dict[Mount, MountOptions]:
        """The mounts of this driver, without their bind mounts."""
        found = {mount: options_of(mount) for mount in mountinfo.mounts()}
        return {
            mount: options for mount, options in found.items() if options and self.is_own(options)
        }

    def mount_of(self, volume: str, point: str) -> Mount | None:
        """The mount on ``point``, unless it is known to be something other than this volume."""
        mount = mountinfo.mount_at(point)
        if mount is None or not mount.is_tidefs:
            return None
        options = options_of(mount)
        return mount if not options or (self.is_own(options) and options.volume == volume) else None


def _digest(point: str) -> str:
    return sha256(os.fsencode(point)).hexdigest()
