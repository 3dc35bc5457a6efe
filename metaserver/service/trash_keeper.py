"""Empties the trash in time, and sooner when there is no room.

Who moves files out of the trash copies them, and so needs room. If that emptied the trash, the rest
of them would be lost. So the trash of a volume stays while somebody uses it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Sequence

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.snapshots import SetTrash
from ...fs.ports.clock import Clock
from ...fs.snapshot_inodes import split
from ..chunks.chunk_manager import ChunkManager
from ..chunks.write_grants import candidate_of
from ..replication.driver import Driver
from ..state.entries import EmptyBin
from ..state.machine import State
from ..state.tables.trash import BIN_NS, BINS_MAX, DEFAULT, Bin
from ..state.versions import SNAPSHOTS

LOOK_AGAIN_S = 1
IN_USE_S = 60
"""A trash counts as used for so long after a request about something in it."""
OVERDUE_NS = 24 * BIN_NS
"""Nobody keeps it for longer than that beyond its time, by using it."""
SETTLES_S = 5
"""So long it takes until chunkservers have reported the room that a bin has given."""
FREE_PARTS = 20
"""The oldest bin goes when less than 1/FREE_PARTS of a chunkserver is free."""

INODES_MAX = 2_000_000
"""It also goes when there is so much in all bins, unless it is the only one."""

log = logging.getLogger(__name__)


class TrashKeeper:
    """That of one leader."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        clock: Clock,
        chunks: ChunkManager,
        kept_s: int,
        emptied: Callable[[], None],
    ) -> None:
        """``kept_s``: for a cluster for which nothing was set. ``emptied``: a bin can be swept."""
        self._state = state
        self._driver = driver
        self._clock = clock
        self._chunks = chunks
        self._kept_s = kept_s
        self._emptied = emptied
        self._emptied_s = -math.inf
        self._used_s = {one.volume: trio.current_time() for one in state.tables.trash.bins}
        """By volume. An earlier leader may have been asked a moment ago."""

    def note_use(self, inode: int) -> None:
        """Somebody has asked about an inode in the trash."""
        found = self._state.tables.trash.numbered(split(inode)[0])
        if found is not None:
            self._used_s[found.volume] = trio.current_time()

    @property
    def gives_room(self) -> bool:
        """Whether full chunkservers are about to have more room."""
        trash = self._state.tables.trash
        return self._is_emptying() or any(
            trash.of(one.volume).stored_bytes for one in self._unused()
        )

    async def run(self) -> None:
        """For ever."""
        while True:
            try:
                await self._set_default()
                for one in self._due():
                    log.info("the trash of %s is emptied", _hour_of(one))
                    await self._driver.perform(EmptyBin(one.epoch))
                    self._emptied()
                    self._emptied_s = trio.current_time()
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("the trash cannot be emptied yet: %s", error)
            await trio.sleep(LOOK_AGAIN_S)

    async def _set_default(self) -> None:
        """Older clusters get it as soon as all members know the trash."""
        trash, version = self._state.tables.trash, self._state.totals.version
        if self._kept_s and trash.kept_s(DEFAULT) is None and version >= SNAPSHOTS:
            await self._driver.perform(SetTrash(DEFAULT, self._kept_s))

    def _due(self) -> list[Bin]:
        trash, now_ns = self._state.tables.trash, self._clock.wall_ns()
        if self._is_emptying():
            return []
        unused, count = self._unused(), len(trash.bins)
        full = [one for one in sorted({one.volume for one in unused}) if self._is_over_quota(one)]
        has_too_much = count > BINS_MAX * 3 // 4 or (count > 1 and trash.inodes() > INODES_MAX)
        found = due(
            unused, trash.kept_s, now_ns, full, is_full=has_too_much or self._is_disk_full()
        )
        return found or due(trash.bins, trash.kept_s, now_ns - OVERDUE_NS, (), is_full=False)

    def _unused(self) -> list[Bin]:
        since_s = trio.current_time() - IN_USE_S
        bins = self._state.tables.trash.bins
        return [one for one in bins if self._used_s.get(one.volume, -math.inf) < since_s]

    def _is_emptying(self) -> bool:
        """Until that is over, nobody knows whether more must go."""
        if self._state.tables.trash.has_removed:
            self._emptied_s = trio.current_time()
        return trio.current_time() - self._emptied_s < SETTLES_S

    def _is_over_quota(self, number: int) -> bool:
        """With its trash."""
        volume = self._state.tables.volumes.get(number)
        return 0 < volume.bytes_max < volume.stored_bytes or 0 < volume.inodes_max < volume.inodes

    def _is_disk_full(self) -> bool:
        """That of a chunkserver, or this member's, which has the small files."""
        room = None if self._driver.space is None else self._driver.space.room()
        if room is not None and room.spare_bytes < room.reserve_bytes:
            return True
        return any(
            server.free_bytes * FREE_PARTS < server.total_bytes or not candidate_of(server).has_room
            for server in self._chunks.servers.up()
        )


def due(
    bins: Sequence[Bin],
    kept_s: Callable[[int], int | None],
    now_ns: int,
    full: Iterable[int],
    *,
    is_full: bool,
) -> list[Bin]:
    """The bins to empty: what is too old, the oldest one of each full volume, and the oldest one of
    all when there is no room for so much."""
    found = [
        one for one in bins if one.begun_ns + BIN_NS + (kept_s(one.volume) or 0) * 10**9 < now_ns
    ]
    for volume in full:
        found += [one for one in bins if one.volume == volume][:1]
    if is_full:
        found += bins[:1]
    return list({one.epoch: one for one in found}.values())


def _hour_of(one: Bin) -> str:
    return f"hour {one.begun_ns // BIN_NS} of volume {one.volume}"
