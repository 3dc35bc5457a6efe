"""Snapshots on a schedule: which to make, and which to remove. The decision is pure.

The name of such a snapshot says when it was made, in UTC: ``hourly-2026-12-22T17Z``. So a leader
needs to remember nothing. While no leader is there none are made, and nothing is made up for.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from datetime import UTC, datetime
from typing import NamedTuple

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, Schedule, SetSchedule
from ...fs.ports.clock import Clock
from ..replication.driver import Driver
from ..sessions.coherence import Coherence
from ..sessions.counted_marks import NO_SESSION
from ..state.machine import State
from .snapshots import SnapshotMaker

LOOK_AGAIN_S = 30

log = logging.getLogger(__name__)


class Due(NamedTuple):
    """The names of snapshots to make, and to remove."""

    made: list[bytes]
    removed: list[bytes]


def due(schedule: Schedule, names: Collection[bytes], wall_ns: int) -> Due:
    """What is to be done for a directory that has snapshots with these names."""
    now = datetime.fromtimestamp(wall_ns // 10**9, UTC)
    found = Due([], [])
    for prefix, form, most in (
        (b"hourly-", "%Y-%m-%dT%HZ", schedule.hourly),
        (b"daily-", "%Y-%m-%dZ", schedule.daily),
    ):
        there = sorted(name for name in names if name.startswith(prefix))
        newest = prefix + now.strftime(form).encode()
        if most and (not there or newest > there[-1]):  # the clock may have been set back
            found.made.append(newest)
            there.append(newest)
        found.removed.extend(there[: max(0, len(there) - most)])
    return found


class SnapshotKeeper:
    """Keeps to all schedules, under one leader."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        clock: Clock,
        coherence: Coherence,
        maker: SnapshotMaker,
    ) -> None:
        self._state = state
        self._driver = driver
        self._clock = clock
        self._coherence = coherence
        self._maker = maker
        self._changed = trio.Event()

    def schedule_changed(self) -> None:
        """There is a new schedule, or one has ended."""
        self._changed.set()

    async def run(self) -> None:
        """For ever."""
        while True:
            changed = self._changed = trio.Event()
            for schedule in self._state.schedules():
                try:
                    await self._keep(schedule)
                except TideError as error:
                    if error.code is Code.NOT_LEADER:
                        raise
                    log.warning("snapshots of directory %d: %s", schedule.directory, error)
            with trio.move_on_after(LOOK_AGAIN_S):
                await changed.wait()

    async def _keep(self, schedule: Schedule) -> None:
        directory = schedule.directory
        if self._state.tables.inodes.get(directory) is None:
            await self._driver.perform(SetSchedule(directory, 0, 0))
            return
        # Those of a schedule have their name as nonce. What people have made is theirs.
        made = [one for one in self._state.tables.history.snapshots if one.nonce == one.name]
        names = {one.name for one in made if one.directory == directory}
        found = due(schedule, names, self._clock.wall_ns())
        for name in found.made:
            await self._maker.create(CreateSnapshot(directory, name, name))
        for name in found.removed:
            await self._remove(RemoveSnapshot(directory, name))

    async def _remove(self, change: RemoveSnapshot) -> None:
        pending = self._coherence.begin(NO_SESSION, change)
        try:
            await self._coherence.wait_free(pending)
            self._coherence.proposed(pending)  # at once: no other task runs before ``perform``
            await self._driver.perform(change)
        finally:
            self._coherence.end(pending)
