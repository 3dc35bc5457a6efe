"""Creates the testbed of a plan, and removes it."""

import random
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from ..fault_log import FaultLog
from ..model import Check, Mount, Plan
from .base import Testbed


class GivenPaths:
    """The testbed of ``--path``: mounts that exist already, and no faults."""

    def __init__(self, plan: Plan, scratch: Path) -> None:
        self.mounts = [Mount(f"path-{at}", path, "") for at, path in enumerate(plan.paths, 1)]
        self.laptop: Mount | None = None
        self.source = ""
        self.scratch = scratch

    async def inject(self, log: FaultLog, dice: random.Random, until: trio.Event) -> list[Check]:
        await until.wait()
        return []

    async def settle(self) -> list[Check]:
        return []

    async def check(self) -> list[Check]:
        return []


@asynccontextmanager
async def open_testbed(plan: Plan, say: Callable[[str], None]) -> AsyncIterator[Testbed]:
    """Yield the testbed. Nothing of it remains after the block, however the block ends."""
    with tempfile.TemporaryDirectory(prefix="tidefs-stress-") as scratch:
        yield GivenPaths(plan, Path(scratch))
