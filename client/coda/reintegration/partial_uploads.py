"""Tracks the progress of interrupted uploads, in memory and in the journal.

The data is in a staging file, which the leader retains beyond the session (``KeepUpload``). If the
container changes before the upload is resumed, the changed ranges are sent again.
"""

from __future__ import annotations

import logging

from ....fs.codec import pack
from ....fs.errors import TideError
from ....fs.messages.meta import DiscardUpload
from ....metaserver.state import keys
from ...cache.intervals import IntervalSet, Range
from ...servers.interface import MetaServers
from ...wholefile.container import Container
from ...wholefile.frozen import Frozen
from ..disconnected.local import Local
from ..disconnected.records import PARTIAL_UPLOAD, PartialUpload
from ..disconnected.tree import decoded
from .queries import UNREACHABLE

log = logging.getLogger(__name__)


class Progress:
    """The state of one staging file, relative to the frozen view that was written last."""

    def __init__(self, container: Container, source: int, done: IntervalSet) -> None:
        self.container = container
        self.source = source
        self.source_size = 0
        self.done = done
        """The staging file has these ranges, committed and synced."""
        self.stale = IntervalSet()
        """The staging file has older data in these ranges, so zeros must be written too."""
        self.doubtful = IntervalSet()
        """Writes to these ranges were interrupted, and may still arrive."""
        self._changed = IntervalSet()

    def follow(self, view: Frozen) -> None:
        """Collect the changes of the container since ``view`` was made, until ``close``."""
        self.close()
        self._changed = IntervalSet(view.modified)
        self.container.watch(self._note_change)

    def _note_change(self, start: int, end: int) -> None:
        self._changed.add(start, end)

    def catch_up(self, view: Frozen) -> bool:
        """Continue with a newer view. Return False if the staging file is unusable, because a late
        write could overwrite newer data."""
        if any(self.doubtful.intersects(start, end) for start, end in self._changed):
            return False
        for start, end in self._changed:
            for outdated in self.done.within(start, end):
                self.stale.add(*outdated)
            self.done.remove(start, end)
        self.follow(view)
        return True

    def remaining(self, view: Frozen) -> list[Range]:
        """The ranges that must still be written."""
        wanted = IntervalSet([*view.data, *self.stale.within(0, view.size)])
        return [gap for start, end in wanted for gap in self.done.gaps(start, end)]

    def close(self) -> None:
        """Stop following the container."""
        self.container.unwatch(self._note_change)


class PartialUploads:
    """The partial uploads of one mount, by local inode number."""

    def __init__(self, local: Local) -> None:
        self._journal = local.journal
        self._log = local.log
        self._live: dict[int, Progress] = {}
        self._records = {
            keys.last_number(key): decoded(PartialUpload, packed)
            for key, packed in self._journal.scan(PARTIAL_UPLOAD)
        }

    def resume(self, view: Frozen) -> Progress | None:
        """The progress of an earlier upload of the same container, if it is usable."""
        progress, record = self._live.get(view.inode), self._records.get(view.inode)
        if progress is None and record is not None and record.content == _content_of(view):
            done = IntervalSet(record.done)
            progress = self._live[view.inode] = Progress(view.original, record.source, done)
            progress.source_size = record.source_size
            progress.doubtful = IntervalSet(progress.done.gaps(0, view.size))
        if progress is None or progress.container is not view.original:
            return None
        return progress if progress.catch_up(view) else None

    async def before_writing(self, view: Frozen) -> None:
        """Durably invalidate a record of different contents, which must not be found after a power
        loss once the staging file has newer data."""
        record = self._records.get(view.inode)
        if record is not None and record.done and record.content != _content_of(view):
            self._put(view.inode, PartialUpload(record.source, 0, _NO_CONTENT, []))
            await self._journal.sync()

    def note(self, view: Frozen, progress: Progress) -> None:
        """Record the progress. After a restart it is valid only for a closed container with the
        same version and checksum."""
        self._live[view.inode] = progress
        progress.follow(view)
        is_durable = not (view.changed or progress.stale)
        content = (is_durable and _content_of(view)) or _NO_CONTENT
        done = list(progress.done) if is_durable else []
        self._put(view.inode, PartialUpload(progress.source, progress.source_size, content, done))

    def _put(self, inode: int, record: PartialUpload) -> None:
        self._records[inode] = record
        self._journal.put(keys.numbered(PARTIAL_UPLOAD, inode), pack(record))
        self._commit()

    def _commit(self) -> None:
        try:
            self._journal.commit()
        except TideError as error:  # the next commit includes the record
            log.debug("the progress of an upload is not stored yet: %s", error)

    def has(self, inode: int) -> bool:
        """Whether there is a staging file for an inode."""
        return inode in self._records

    async def discard(self, meta: MetaServers, inode: int) -> None:
        """Let the servers delete the staging file of an inode, if there is one."""
        progress = self._live.pop(inode, None)
        if progress is not None:
            progress.close()
        record = self._records.get(inode)
        if record is None:
            return
        self._put(inode, PartialUpload(record.source, 0, _NO_CONTENT, []))
        try:
            await meta.call(DiscardUpload(record.source))
        except TideError as error:
            if error.code in UNREACHABLE:
                raise
            log.info("the servers delete an unfinished upload when it expires: %s", error)
        del self._records[inode]
        self._journal.delete(keys.numbered(PARTIAL_UPLOAD, inode))
        self._commit()

    async def discard_obsolete(self, meta: MetaServers) -> None:
        """Discard the staging files of all files whose data has left the log."""
        for inode in [inode for inode in self._records if not self._log.stores(inode)]:
            await self.discard(meta, inode)


_NO_CONTENT = 0, 0, 0


def _content_of(view: Frozen) -> tuple[int, int, int] | None:
    """The identity of the contents across a restart; None if they have none."""
    return None if view.changed else (view.version, view.size, view.checksum)
