"""The fault of ``--fault-command`` and ``--repair-command``."""

import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import trio

from ..testbed.janitor import Janitor
from ..testbed.user_command import run_user_command
from .faults import DisturbedPart, Injection
from .model import COMMAND, Fault, StressMount, StressPlan


class CommandFault:
    """The test cannot know what the command does, so the fault counts as a kill of all clients and
    a power loss of all servers. ``environment``: the user's own."""

    def __init__(
        self,
        plan: StressPlan,
        mounts: list[StressMount],
        janitor: Janitor,
        environment: Mapping[str, str],
    ) -> None:
        self._plan = plan
        self._names = tuple(mount.name for mount in mounts)
        self._janitor = janitor
        self._environment = environment

    async def prepare(self, rng: random.Random) -> Injection:
        """See ``Variant``."""
        fault = Fault(COMMAND, "fault command", 0, restarts=self._names, loses_power=True)
        return Injection(fault, DisturbedPart.ALL, self._effect)

    @asynccontextmanager
    async def _effect(self) -> AsyncIterator[None]:
        """A command that fails can have had a part of its effect, so the repair follows it too."""
        self._leave_to_janitor(self._plan.repair_command)
        try:
            await self._run(self._plan.fault_command)
            yield
        finally:
            await self._run(self._plan.repair_command)
            self._leave_to_janitor("")

    async def _run(self, command: str) -> None:
        await trio.to_thread.run_sync(run_user_command, command, self._environment)

    def _leave_to_janitor(self, repair: str) -> None:
        self._janitor.duties.repair = repair
        self._janitor.update()
