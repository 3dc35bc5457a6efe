"""Reports closed files to the change feed, which gives each a ``close-write`` event.

A file is reported when the last open file that could write it is closed, and the servers have all
its data. No caller waits for a report. Without a feed, nothing is recorded or sent.

A report keeps its place among the mount's changes: it travels with the write-back log if that has
changes (`client/modlog/log.py`), and is sent immediately otherwise. A file whose data is still
elsewhere, such as in the offline log, waits here.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import NamedTuple

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import FEED_CLOSES_MAX, FEED_CLOSES_PENDING_MAX, FEED_UNMOUNT_TIMEOUT_MS
from ...fs.log import WarningLimiter
from ...fs.messages.feed import ReportCloses
from ..cache.attributes import AttributesCache
from ..file_io.file_table import FileTable
from ..modlog.log import WriteBackLog
from ..modlog.write_back import WriteBack
from ..servers.metaserver import MetaClient

REPORTS_IN_FLIGHT_MAX = 4
"""Further closes are gathered, so that reports leave most slots to the applications."""
CHECK_MS = 50
CHECKED_PER_MS = 20
"""Waiting files are checked after CHECK_MS, or less often if there are many."""

_SENT_AGAIN = frozenset({Code.SESSION_EXPIRED, Code.NOT_CACHED, Code.NO_SPACE})

log = logging.getLogger(__name__)


class FeedLink(NamedTuple):
    """The real metaservers. The other fields are for a mode that can work offline."""

    meta: MetaClient
    to_remote: Callable[[int], int]
    """The servers' number of an inode."""
    is_logged: Callable[[int], bool]
    """Whether the offline log has changes of an inode."""


class CloseReports:
    """The closed files of one mount that the feed does not know of yet."""

    def __init__(
        self,
        link: FeedLink,
        nursery: trio.Nursery,
        files: FileTable,
        attributes: AttributesCache,
        write_back: WriteBack,
        changes: WriteBackLog,
        is_unpublished: Callable[[int], bool],
    ) -> None:
        """``is_unpublished``: whether the file cache has changes of a file."""
        self.volumes = link.meta.feeds.volumes
        """The volumes that have a feed."""
        self._link = link
        self._nursery = nursery
        self._files = files
        self._attributes = attributes
        self._write_back = write_back
        self._changes = changes
        self._is_unpublished = is_unpublished
        self._waiting: dict[int, None] = {}
        self._ready: dict[int, None] = {}
        self._in_flight = 0
        self._is_retrying = False
        self._answered = trio.lowlevel.ParkingLot()
        self._once = WarningLimiter(log)

    def closed(self, inode: int) -> None:
        """Report a file that was open for writing, as soon as that is due."""
        if self.volumes:
            self.all_closed((inode,))

    def all_closed(self, inodes: Iterable[int]) -> None:
        """Like ``closed``, for several files."""
        write_back = self._write_back
        for inode in inodes:
            self._waiting.pop(inode, None)
            if not self._is_reportable(inode):
                continue
            if self._has_unsent_data(inode):
                self._remember(self._waiting, inode)
            elif not write_back.is_any:
                self._remember(self._ready, inode)
            elif write_back.close_count < FEED_CLOSES_PENDING_MAX:
                write_back.log_close(inode)
        self._send()

    async def finish(self) -> None:
        """Send the remaining reports before the session ends, if the servers answer soon."""
        self.all_closed(list(self._waiting))
        with trio.move_on_after(self._link.meta.round_trip().timeout_s(FEED_UNMOUNT_TIMEOUT_MS, 2)):
            while self._in_flight:
                await self._answered.park()

    def _is_reportable(self, inode: int) -> bool:
        """A file that has lost data without the knowledge of its writer is not finished."""
        known = self._attributes.peek(inode)
        volume = 0
        if known is not None and not known.attributes.links:
            return False
        if known is not None and self._attributes.owned(inode):
            volume = 0 if known.limited else known.scope.volume
        return (
            self._link.meta.feeds.may_be_watched(self._link.to_remote(inode), volume)
            and not self._files.is_written(inode)
            and inode not in self._files.errors.inodes
        )

    def _has_unsent_data(self, inode: int) -> bool:
        """Whether a file has data that neither the servers nor the write-back log have."""
        file = self._files.peek(inode)
        if file is not None and file.needs_flush and (file.parked or not file.has_deferred):
            return True
        return self._is_unpublished(inode) or self._link.is_logged(inode)

    def _remember(self, inodes: dict[int, None], inode: int) -> None:
        inodes[inode] = None
        if len(inodes) > FEED_CLOSES_PENDING_MAX:
            del inodes[next(iter(inodes))]
            self._once.warn("full", "too many closed files wait: some get no close-write event")

    def _send(self) -> None:
        while self._ready and self._in_flight < REPORTS_IN_FLIGHT_MAX:
            due = list(islice(self._ready, FEED_CLOSES_MAX))
            for inode in due:
                del self._ready[inode]
            # A file may have been written again since it became ready.
            inodes = [inode for inode in due if not self._files.is_written(inode)]
            for inode in filter(self._is_behind, inodes):
                self._remember(self._waiting, inode)
            if not (inodes := [inode for inode in inodes if inode not in self._waiting]):
                continue
            sent = self._link.meta.post(ReportCloses([*map(self._link.to_remote, inodes)]))
            if sent is None:
                self._ready = dict.fromkeys(inodes) | self._ready
                break
            self._in_flight += 1
            sent.on_resolved(partial(self._finished, inodes))
        if (self._waiting or self._ready) and not self._is_retrying:
            self._is_retrying = True
            self._nursery.start_soon(self._retry)

    async def _retry(self) -> None:
        """Check the files that could not be reported at their close, until none is left."""
        while count := len(self._waiting) + len(self._ready):
            await trio.sleep(max(CHECK_MS, count / CHECKED_PER_MS) / 1000)
            self.all_closed(list(self._waiting))
        self._is_retrying = False

    def _is_behind(self, inode: int) -> bool:
        return self._changes.touches(inode) or self._has_unsent_data(inode)

    def _finished(self, inodes: list[int], outcome: object) -> None:
        """A report that is in doubt is repeated: a second event does less harm than none."""
        self._in_flight -= 1
        if isinstance(outcome, TideError) and outcome.code in _SENT_AGAIN:
            for inode in inodes:
                self._remember(self._waiting, inode)
        elif isinstance(outcome, Exception):
            self._once.warn("failed", "closed files get no close-write event: %s", outcome)
        self._send()
        self._answered.unpark_all()
