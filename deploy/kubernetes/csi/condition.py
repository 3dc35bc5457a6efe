"""Determines whether a mount works, without waiting for a mount that hangs."""

import errno
import os
from typing import NamedTuple

from ....client.coda.disconnected.connectivity import State
from ....client.fuse.mountinfo import Mount
from ....client.mount.status_file import status_of
from ...admin.mounts.client import connection_of
from ...admin.offline.connection_format import describe_backlog, describe_pause, unresolved
from .errors import CallError
from .jobs import Job, Jobs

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
        def work(job: Job) -> os.statvfs_result | OSError:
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
        return f"{conflicts}: see `tidefs conflicts list {mount.point}`"
    return ""
