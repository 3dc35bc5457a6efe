"""The testbed of ``--path``: mounts that exist already, and no faults."""

import os
import random

import trio

from ...exits import Exit, Failure
from ..stress.fault_log import FaultLog
from ..stress.model import Check, Mount, Plan, Setting
from .janitor import Janitor
from .preflight import check_file_system
from .recordings import Recorded


class GivenPaths:
    """Implements ``Testbed`` for ``plan.paths``."""

    def __init__(self, plan: Plan, janitor: Janitor) -> None:
        self.mounts = [Mount(f"path-{at}", path, "") for at, path in enumerate(plan.paths, 1)]
        self.laptop: Mount | None = None
        self.source = ""
        self.scratch = janitor.layout.scratch
        self.omitted: dict[str, str] = {}
        self._plan = plan
        self._janitor = janitor

    async def start(self) -> None:
        """Failure unless all paths show the same, writable directory, with enough space."""
        try:
            await check_file_system(self._plan, self.mounts, self._janitor)
        except OSError as error:
            raise Failure(
                Exit.MISSING_PREREQUISITE,
                f"--path: cannot create a directory in {self._point_of(error)} ({error.strerror});"
                " give a directory in which you may write",
            ) from None

    def _point_of(self, error: OSError) -> str:
        parent = os.path.dirname(error.filename or "")
        return parent if parent in self._plan.paths else self._plan.paths[0]

    def note_files(self, setting: Setting | None) -> None:
        """See ``Testbed``."""
        self._janitor.duties.round = setting
        self._janitor.update()

    async def inject(self, log: FaultLog, rng: random.Random, until: trio.Event) -> list[Check]:
        """Inject nothing."""
        await until.wait()
        return []

    async def settle(self) -> list[Check]:
        """Nothing is known about the file system."""
        return []

    async def check(self) -> list[Check]:
        """Nothing is known about the file system."""
        return []

    async def trim(self) -> None:
        """There are no logs."""

    async def unmount(self) -> None:
        """The mounts are the user's."""

    def check_processes(self) -> list[Check]:
        """Nothing is known about the file system."""
        return []

    def recorded(self) -> list[Recorded]:
        """Nothing is known about the file system."""
        return []
