"""What the rounds of a stress test need from the file system under test."""

import random
from pathlib import Path
from typing import Protocol

import trio

from ..stress.fault_log import FaultLog
from ..stress.model import Check, Mount, Setting
from .recordings import Recorded


class Testbed(Protocol):
    """Mounts, and the means to disturb them. See ``Setting`` for the attributes.

    No method makes a call on a mount from the event loop, and each one can be cancelled.
    """

    mounts: list[Mount]
    laptop: Mount | None
    source: str
    scratch: Path
    omitted: dict[str, str]
    """The checks that have proved impossible, with the reason."""

    def note_files(self, setting: Setting | None) -> None:
        """Name the round whose files must be removed if the command is killed; None: no round."""
        ...

    async def inject(self, log: FaultLog, rng: random.Random, until: trio.Event) -> list[Check]:
        """Inject the faults of the plan until ``until`` is set, and return when all of them have
        been repaired. The result names a server or mount that did not start again."""
        ...

    async def settle(self) -> list[Check]:
        """Wait until the cluster is healthy and every mount has reintegrated its offline log."""
        ...

    async def check(self) -> list[Check]:
        """Check the servers' data, and that no process has crashed."""
        ...

    async def trim(self) -> None:
        """Discard old logs and recordings, before a further round."""
        ...

    async def unmount(self) -> None:
        """End the test's own mounts as a user would."""
        ...

    def check_processes(self) -> list[Check]:
        """Check that no process has crashed or logged an internal error so far."""
        ...

    def recorded(self) -> list[Recorded]:
        """The events in all flight recorders, by time."""
        ...
