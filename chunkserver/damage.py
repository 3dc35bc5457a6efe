"""The damaged blocks of this server that the leader has to hear of.

As soon as it hears of one, it has the replica replaced, and nobody would ever know of the others.
So a chunk with a damaged block is read as a whole before the first one is reported.
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

import trio

from ..fs.errors import TideError
from ..fs.messages.chunk import ReportBad
from .disks.stores import Stores
from .storage.chunk import DamagedError
from .storage.scrub import damaged_blocks

TELL_AGAIN_S = 60.0
"""A damaged block may be read many times until its replica is replaced."""
CHUNKS_REMEMBERED = 1_000

log = logging.getLogger(__name__)


class DamagedBlock(NamedTuple):
    """One block of a replica."""

    handle: int
    version: int
    offset: int


class DamageReports:
    """What was found, until it is reported."""

    def __init__(self, changed: Callable[[], None]) -> None:
        """``changed`` is called when there is something to report."""
        self._changed = changed
        self._found: dict[DamagedBlock, None] = {}
        self._told_s: dict[int, dict[int, float]] = {}
        """By chunk and offset, when the leader was told."""
        self._suspects: dict[int, None] = {}
        """Chunks that are still to be read as a whole."""
        self._reading = 0
        self._suspected = trio.Event()

    def found(self, error: DamagedError) -> None:
        """A block does not match its checksum."""
        block = DamagedBlock(error.handle, error.version, error.offset)
        told_s = self._told_s.get(block.handle, {}).get(block.offset, -TELL_AGAIN_S)
        if block in self._found or trio.current_time() - told_s < TELL_AGAIN_S:
            return
        log.warning("%s", error)
        self._found[block] = None
        if block.handle != self._reading:
            self._suspects[block.handle] = None
            self._suspected.set()

    async def complete(self, stores: Stores) -> None:
        """For ever: find the other damaged blocks of the same chunks."""
        while True:
            await self._suspected.wait()
            self._suspected = trio.Event()
            while self._suspects:
                self._reading = next(iter(self._suspects))
                try:
                    async with stores.using(self._reading) as store:
                        await damaged_blocks(store, self._reading)
                except TideError as error:
                    log.info("chunk %016x was not read to its end: %s", self._reading, error)
                del self._suspects[self._reading]
                self._reading = 0
                self._changed()

    def take(self) -> ReportBad | None:
        """What is to be reported next, of one chunk; None: nothing."""
        handle = next((one.handle for one in self._found if one.handle not in self._suspects), 0)
        if not handle:
            return None
        blocks = [block for block in self._found if block.handle == handle]
        for block in blocks:
            del self._found[block]
        if len(self._told_s) >= CHUNKS_REMEMBERED:
            self._told_s.clear()
        offsets = list(dict.fromkeys(block.offset for block in blocks))
        self._told_s.setdefault(handle, {}).update(dict.fromkeys(offsets, trio.current_time()))
        version = max(block.version for block in blocks)
        return ReportBad(handle, version, offsets[0], tuple(offsets[1:]))

    def give_back(self, report: ReportBad) -> None:
        """The leader did not get it."""
        for offset in (report.offset, *report.others):
            self._found[DamagedBlock(report.handle, report.version, offset)] = None

    def replaced(self, handle: int) -> None:
        """The chunk has another content. If that is damaged as well, it will be met again."""
        self._told_s.pop(handle, None)
        for block in [block for block in self._found if block.handle == handle]:
            del self._found[block]

    def begin(self) -> None:
        """There is another leader, or this one has forgotten what it was told."""
        self._told_s.clear()
