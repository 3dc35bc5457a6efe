"""The scrub: reads all chunks of a disk, pass after pass, to find damage before a client does.

A pass goes through the chunks in the order of their handles. Its position is in a file, so a
restart continues the pass. That file is not synced: an older position only repeats some work.
"""

import logging
from contextlib import closing
from struct import Struct

import msgspec
import trio

from ...fs.codec import checksum
from ...fs.errors import Code, TideError
from ...fs.limits import KIB, MIB, SCRUB_PERIOD_MS
from ...fs.messages.disks import ScrubStatus
from ...fs.ports.clock import Clock
from ...fs.ports.disk import Disk
from .store import Store
from .verification import damaged_blocks

SCRUB = "scrub"
CHUNK_COST_BYTES = 512 * KIB
"""What each chunk counts beyond its data, for the seek to its file."""
IDLE_BYTES_PER_S = 4 * MIB
BUSY_BYTES_PER_S = 512 * KIB
"""The lowest default rates, while clients leave the disk alone and while they use it."""
IDLE_SHARE = 0.5
BUSY_SHARE = 0.8
"""The share of the period that a pass takes at most, at these two rates."""
BUSY_FOR_S = 1.0
"""How long an access by a client makes the disk count as used."""
PASS_MIN_S = 3600.0
"""The minimum time from the start of one pass to the start of the next."""
SAVE_EVERY_S = 2.0
OVERDUE_AFTER_START_S = 600.0
"""A server that was switched off for a period gets this time to complete a short pass."""

_FIELDS = Struct("<Qqq")
_RECORD = Struct(f"<{_FIELDS.size}sQ")

log = logging.getLogger(__name__)


class _Progress(msgspec.Struct):
    """``position``: the last chunk that the current pass has read. The times are those of the wall
    clock: when the scrub first ran on this disk, and when it last completed a pass (0: never)."""

    position: int
    first_ns: int
    completed_ns: int


class Scrub:
    """The scrub of one disk. ``bytes_per_s``: a fixed rate; None: the default rates."""

    def __init__(self, store: Store, disk: Disk, clock: Clock, bytes_per_s: int | None) -> None:
        self._store = store
        self._disk = disk
        self._clock = clock
        self._bytes_per_s = bytes_per_s
        self._progress: _Progress | None = None
        self._percent = 0
        self._started_s = trio.current_time()
        self._due_s = self._started_s
        """When the last piece was due."""
        self._accesses = store.accesses
        self._busy_until_s = self._started_s

    def status(self, path: str) -> ScrubStatus | None:
        """The state for the leader; None until the position is read."""
        if (progress := self._progress) is None:
            return None
        since_ns = progress.completed_ns or progress.first_ns
        age_ms = max(0, self._clock.wall_ns() - since_ns) // 10**6
        has_run = trio.current_time() - self._started_s >= OVERDUE_AFTER_START_S
        is_overdue = has_run and age_ms > SCRUB_PERIOD_MS
        return ScrubStatus(
            path, age_ms if progress.completed_ns else None, self._percent, is_overdue
        )

    async def run(self) -> None:
        """Scrub until cancelled."""
        self._progress = progress = await self._load()
        self._save(progress)
        await self._store.inventory.complete.wait()
        while True:
            # The rest of an interrupted pass has not read the earlier chunks since the start.
            next_pass_s = trio.current_time() + (0 if progress.position else PASS_MIN_S)
            await self._finish_pass(progress)
            progress.position, progress.completed_ns = 0, self._clock.wall_ns()
            self._save(progress)
            await trio.sleep_until(next_pass_s)

    async def _finish_pass(self, progress: _Progress) -> None:
        """Chunks that are created meanwhile wait for the next pass, so that each pass ends."""
        handles = sorted(self._store.table.index)
        save_s = trio.current_time() + SAVE_EVERY_S
        for number, handle in enumerate(handles):
            if handle <= progress.position:
                continue
            self._percent = 100 * number // len(handles)
            await self._pause(CHUNK_COST_BYTES)
            try:
                await damaged_blocks(self._store, handle, self._pause)
            except TideError as error:
                if error.code is not Code.NO_CHUNK:
                    log.warning("scrub: %s", error)
            progress.position = handle
            if trio.current_time() >= save_s:
                self._save(progress)
                save_s = trio.current_time() + SAVE_EVERY_S
        self._percent = 100

    async def _pause(self, cost_bytes: int) -> None:
        """Wait for the time that this much reading takes at the current rate. The time of the
        reading itself counts, but a slow disk earns no later burst."""
        now_s = trio.current_time()
        if self._accesses != self._store.accesses:
            self._accesses = self._store.accesses
            self._busy_until_s = now_s + BUSY_FOR_S
        rate = self._rate(is_busy=now_s < self._busy_until_s)
        self._due_s = max(self._due_s + cost_bytes / rate, now_s)
        await trio.sleep_until(self._due_s)

    def _rate(self, *, is_busy: bool) -> float:
        if self._bytes_per_s is not None:
            return self._bytes_per_s
        table = self._store.table
        pass_bytes = table.stored_bytes + len(table.index) * CHUNK_COST_BYTES
        lowest, share = (
            (BUSY_BYTES_PER_S, BUSY_SHARE) if is_busy else (IDLE_BYTES_PER_S, IDLE_SHARE)
        )
        return max(lowest, pass_bytes / (share * SCRUB_PERIOD_MS / 1000))

    async def _load(self) -> _Progress:
        try:
            if self._disk.exists(SCRUB):
                with closing(self._disk.open(SCRUB)) as file:
                    content = await file.read(0, _RECORD.size)
                fields, seal = _RECORD.unpack(content.ljust(_RECORD.size, b"\0"))
                if seal == checksum(fields):
                    return _Progress(*_FIELDS.unpack(fields))
        except TideError as error:
            log.warning("the scrub begins again, because its position cannot be read: %s", error)
        return _Progress(0, self._clock.wall_ns(), 0)

    def _save(self, progress: _Progress) -> None:
        fields = _FIELDS.pack(*msgspec.structs.astuple(progress))
        try:
            with closing(self._disk.open(SCRUB, create=True)) as file:
                file.write(0, [_RECORD.pack(fields, checksum(fields))])
        except TideError as error:  # the leader reports a full or failed disk
            log.debug("the position of the scrub is not saved: %s", error)
