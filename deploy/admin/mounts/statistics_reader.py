"""Reads the statistics of a mount, also while calls on the mount hang."""

import json
import os
from collections.abc import Callable
from typing import Any

from ....client.fuse.mountinfo import Mount, first_mount_on
from ....client.mount import status_file
from ....client.mount.probe import StuckMountError
from ....fs.errors import TideError
from ....fs.limits import DIAGNOSIS_TIMEOUT_MS
from ....fs.messages.mount import GetStatistics
from ...terminal.exits import Exit, Failure
from .attributes import STATS, read_json
from .call import call_mount


class StatisticsReader:
    """Reads the extended attribute, which serves every user and gives the mode of ``path``. If that
    hangs, it asks the process of the mount, which serves only its owner."""

    def __init__(self, path: str, warn: Callable[[str], None]) -> None:
        self._path = path
        self._warn = warn
        self._stuck: StuckMountError | None = None

    def read(self) -> dict[str, Any]:
        """The current statistics, or Failure."""
        if self._stuck is not None:
            return _ask_process(self._stuck)
        try:
            return read_json(self._path, STATS)
        except StuckMountError as stuck:
            if stuck.mount != first_mount_on(os.path.abspath(self._path)):
                raise  # the path only passes through that mount
            found = _ask_process(stuck)
            self._stuck = stuck
            self._warn(f"warning: {stuck.detail}. These figures come from its process")
            return found


def _ask_process(stuck: StuckMountError) -> dict[str, Any]:
    mount = stuck.mount
    status = status_file.status_of(stuck.mount)
    if mount.owner != os.geteuid():
        reason = f"only user {mount.owner} can ask its process for them"
    elif status is not None and status_file.is_stopped(status.pid):
        reason = f"it last reported {status.unwritten_bytes:,} buffered bytes"
    else:
        try:
            return _statistics_of(mount)
        except TideError:
            reason = "its process does not answer"
    raise Failure(Exit.UNREACHABLE, f"{stuck.detail}. The statistics are unknown: {reason}")


def _statistics_of(mount: Mount) -> dict[str, Any]:
    reply = call_mount(status_file.socket_of(mount), GetStatistics(), DIAGNOSIS_TIMEOUT_MS)
    return dict(json.loads(reply.as_json))
