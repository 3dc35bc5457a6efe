"""Keeps the held changes (`holds.py`) in step with their causes (`causes.py`)."""

from collections.abc import Set

import trio

from ..disconnected.local import Local
from .causes import Causes
from .holds import Holds
from .transients import Transients


class Pauses:
    """The held changes of one mount, and their causes."""

    def __init__(self, local: Local) -> None:
        self.causes = Causes(local)
        self._local = local
        self._transients = Transients()
        self._holds = self._new_holds()

    @property
    def holds(self) -> Holds:
        """The classification for the present causes. Do not retain it across a checkpoint."""
        if self._holds.obstacles is not self.causes.obstacles:
            self._holds = self._new_holds()
        return self._holds

    @property
    def held(self) -> Set[int]:
        """The changes that are classified as held, under the same condition as ``holds``."""
        return self.holds.held

    def _new_holds(self) -> Holds:
        return Holds(self._local, self.causes.obstacles, self._transients)

    @property
    def only_paused(self) -> bool:
        """Whether only paused changes remain, and no attempt is due."""
        causes = self.causes
        return causes.is_at_rest and causes.obstacles.uploads is None and self.holds.holds_all

    def only_paused_before(self, end: int) -> bool:
        """Like ``only_paused``, for the changes below ``end``. Later ones may be on their way."""
        return self.causes.is_at_rest and self.holds.holds_before(end)

    async def sendable(self, count: int) -> list[int]:
        """Classify the whole log. Return the first ``count`` changes that need not wait."""
        self.causes.begin_attempt()
        if self.holds.is_outdated:
            self._holds = self._new_holds()
        while self.holds.classify(count):
            await trio.lowlevel.checkpoint()
        return self.holds.sendable(count)
