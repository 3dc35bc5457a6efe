"""Collects the damaged blocks and changed replicas that must be reported to the leader.

The leader replaces a replica at the first report, after which its other damaged blocks could not be
found. A chunk with a damaged block is therefore read completely before it is reported.
"""

import logging
from typing import NamedTuple

import trio

from ..fs.errors import TideError
from ..fs.messages.chunk import ReportBad
from .disks.stores import Stores
from .storage.chunk import DamagedError
from .storage.scrub import damaged_blocks

REPORT_AGAIN_S = 60.0
"""Suppresses repeated reports: a damaged block can be read often until its replica is replaced."""
REPORTED_CHUNKS_MAX = 1_000

log = logging.getLogger(__name__)


class DamagedBlock(NamedTuple):
    """One block of a replica."""

    handle: int
    version: int
    offset: int


class PendingReports:
    """The damaged blocks and the changed replicas that were not reported yet."""

    def __init__(self) -> None:
        self.due = trio.Event()
        """Set when the reporter must not wait for the next heartbeat."""
        self.changed_chunks: dict[int, None] = {}
        self._found: dict[DamagedBlock, None] = {}
        self._reported_s: dict[int, dict[int, float]] = {}
        """The time of the last report, by chunk handle and offset."""
        self._suspects: dict[int, None] = {}
        """The chunks that must still be read completely."""
        self._reading = 0
        self._suspected = trio.Event()

    def wake(self) -> None:
        self.due.set()

    def found(self, error: DamagedError) -> None:
        """Record a block that does not match its checksum."""
        block = DamagedBlock(error.handle, error.version, error.offset)
        reported_s = self._reported_s.get(block.handle, {}).get(block.offset, -REPORT_AGAIN_S)
        if block in self._found or trio.current_time() - reported_s < REPORT_AGAIN_S:
            return
        log.warning("%s", error)
        self._found[block] = None
        if block.handle != self._reading:
            self._suspects[block.handle] = None
            self._suspected.set()

    async def complete(self, stores: Stores) -> None:
        """Scan each suspect chunk for further damaged blocks, until cancelled."""
        while True:
            await self._suspected.wait()
            self._suspected = trio.Event()
            while self._suspects:
                self._reading = next(iter(self._suspects))
                try:
                    async with stores.using(self._reading) as store:
                        await damaged_blocks(store, self._reading)
                except TideError as error:
                    log.info("chunk %016x could not be read completely: %s", self._reading, error)
                del self._suspects[self._reading]
                self._reading = 0
                self.wake()

    def take(self) -> ReportBad | None:
        """Remove and return the next report, which covers one chunk. None if no report is ready."""
        handle = next((one.handle for one in self._found if one.handle not in self._suspects), 0)
        if not handle:
            return None
        blocks = [block for block in self._found if block.handle == handle]
        for block in blocks:
            del self._found[block]
        if len(self._reported_s) >= REPORTED_CHUNKS_MAX:
            self._reported_s.clear()
        offsets = list(dict.fromkeys(block.offset for block in blocks))
        self._reported_s.setdefault(handle, {}).update(dict.fromkeys(offsets, trio.current_time()))
        version = max(block.version for block in blocks)
        return ReportBad(handle, version, offsets[0], tuple(offsets[1:]))

    def requeue(self, report: ReportBad) -> None:
        """Queue a report again that did not reach the leader."""
        for offset in (report.offset, *report.others):
            self._found[DamagedBlock(report.handle, report.version, offset)] = None

    def chunk_changed(self, handle: int) -> None:
        """Report a new or changed replica immediately, and forget its earlier damage."""
        self.changed_chunks[handle] = None
        self.wake()
        self._reported_s.pop(handle, None)
        for block in [block for block in self._found if block.handle == handle]:
            del self._found[block]

    def begin(self) -> None:
        """Forget which blocks were reported: the leader has changed, or has dropped the reports."""
        self.changed_chunks.clear()  # a registration reports all chunks
        self._reported_s.clear()
