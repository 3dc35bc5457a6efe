"""The testbed of ``--path``: mounts that exist already, and no faults."""

import os
import random
from contextlib import suppress

import trio

from ....fs.ports.randomness import RealRandomness
from ...exits import Exit, Failure
from ..fault_log import FaultLog
from ..model import Check, Mount, Plan, Setting
from .janitor import Janitor


class GivenPaths:
    """Implements ``Testbed`` for ``plan.paths``."""

    def __init__(self, plan: Plan, janitor: Janitor) -> None:
        self.mounts = [Mount(f"path-{at}", path, "") for at, path in enumerate(plan.paths, 1)]
        self.laptop: Mount | None = None
        self.source = ""
        self.scratch = janitor.layout.scratch
        self._janitor = janitor

    async def start(self) -> None:
        """Failure unless all paths show the same, writable directory."""
        name = f"tidefs-stress-{RealRandomness().bytes(4).hex()}"
        probes = [os.path.join(mount.point, name) for mount in self.mounts]
        self._janitor.duties.directories = probes
        self._janitor.update()
        await trio.to_thread.run_sync(_check_same_directory, probes, abandon_on_cancel=True)
        self._janitor.duties.directories = []
        self._janitor.update()

    def note_files(self, setting: Setting | None) -> None:
        """See ``Testbed``."""
        self._janitor.duties.round = setting
        self._janitor.update()

    async def inject(self, log: FaultLog, dice: random.Random, until: trio.Event) -> list[Check]:
        """Inject nothing."""
        await until.wait()
        return []

    async def settle(self) -> list[Check]:
        """Nothing is known about the file system."""
        return []

    async def check(self) -> list[Check]:
        """Nothing is known about the file system."""
        return []


def _check_same_directory(probes: list[str]) -> None:
    """Create the first probe, which must make the creation of the others fail. Unlike a lookup,
    mkdir(2) cannot succeed from an outdated cache, so there is no delay to wait for."""
    first, *others = probes
    try:
        os.mkdir(first)
        for other in others:
            with suppress(FileExistsError):
                os.mkdir(other)
                raise Failure(
                    Exit.USAGE,
                    f"--path: {os.path.dirname(other)} does not show the same directory as"
                    f" {os.path.dirname(first)}; give several mounts of one directory",
                )
        os.rmdir(first)
    except OSError as error:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"--path: cannot create a directory in {os.path.dirname(error.filename)}"
            f" ({error.strerror}); give a directory in which you may write",
        ) from None
