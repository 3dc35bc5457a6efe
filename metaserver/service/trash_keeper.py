"""Empties the trash in time, and sooner when there is no room."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.snapshots import SetTrash
from ...fs.ports.clock import Clock
from ..chunks.chunk_manager import ChunkManager
from ..chunks.write_grants import candidate_of
from ..replication.driver import Driver
from ..state.entries import EmptyBin
from ..state.machine import State
from ..state.tables.trash import BIN_NS, DEFAULT, Bin
from ..state.versions import SNAPSHOTS

LOOK_AGAIN_S = 10
UPGRADE_S = 1
"""How often to look while the cluster is at a version without a trash."""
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
        self._wanted: set[int] = set()
        """Volumes that need room."""
        self._work = trio.Event()

    def make_room(self, volume: int) -> bool:
        """Empty the oldest bin of a full volume; whether that gives room."""
        if not self._state.tables.trash.gives_room(volume):
            return False
        self._wanted.add(volume)
        self._work.set()
        return True

    async def run(self) -> None:
        """For ever."""
        while True:
            work = self._work = trio.Event()
            try:
                await self._set_default()
                for one in self._due():
                    log.info("the trash of %s is emptied", _hour_of(one))
                    await self._driver.perform(EmptyBin(one.epoch))
                    self._emptied()
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("the trash cannot be emptied yet: %s", error)
            has_trash = self._state.totals.version >= SNAPSHOTS
            with trio.move_on_after(LOOK_AGAIN_S if has_trash else UPGRADE_S):
                await work.wait()

    async def _set_default(self) -> None:
        """Older clusters get it as soon as all members know the trash."""
        trash, version = self._state.tables.trash, self._state.totals.version
        if self._kept_s and trash.kept_s(DEFAULT) is None and version >= SNAPSHOTS:
            await self._driver.perform(SetTrash(DEFAULT, self._kept_s))

    def _due(self) -> list[Bin]:
        wanted, self._wanted = self._wanted, set()
        trash = self._state.tables.trash
        is_full = self._is_disk_full() or (len(trash.bins) > 1 and trash.inodes() > INODES_MAX)
        return due(trash.bins, trash.kept_s, self._clock.wall_ns(), wanted, is_full=is_full)

    def _is_disk_full(self) -> bool:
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
