"""Keeps the blocked changes (`blocked.py`) in step with their causes (`causes.py`)."""

from collections.abc import Set

import trio

from ..disconnected.local import Local
from .blocked import BlockedChanges
from .causes import Causes
from .transients import Transients


class Pauses:
    """The blocked changes of one mount, and their causes."""

    def __init__(self, local: Local) -> None:
        self.causes = Causes(local)
        self._local = local
        self._transients = Transients()
        self._classified = self._new_classified()

    @property
    def classified(self) -> BlockedChanges:
        """The classification for the present causes. Do not retain it across a checkpoint."""
        if self._classified.obstacles is not self.causes.obstacles:
            self._classified = self._new_classified()
        return self._classified

    @property
    def blocked(self) -> Set[int]:
        """The changes that are classified as blocked, under the same condition as
        ``classified``."""
        return self.classified.numbers

    def _new_classified(self) -> BlockedChanges:
        return BlockedChanges(self._local, self.causes.obstacles, self._transients)

    @property
    def only_paused(self) -> bool:
        """Whether only paused changes remain, and no attempt is due."""
        causes = self.causes
        return causes.is_at_rest and causes.obstacles.uploads is None and self.classified.are_all

    def only_paused_before(self, end: int) -> bool:
        """Like ``only_paused``, for the changes below ``end``. Later ones may be on their way."""
        return self.causes.is_at_rest and self.classified.has_any_before(end)

    async def sendable(self, count: int) -> list[int]:
        """Classify the whole log. Return the first ``count`` changes that need not wait."""
        self.causes.begin_attempt()
        if self.classified.is_outdated:
            self._classified = self._new_classified()
        while self.classified.classify(count):
            await trio.lowlevel.checkpoint()
        return self.classified.sendable(count)
