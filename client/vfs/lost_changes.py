"""Reports the changes of the write-back log that were not applied (`client/modlog/rule.py`)."""

import logging

from ...fs.errors import Code, TideError
from ..file_io.file import File
from ..file_io.file_table import FileTable
from ..file_io.writeback_errors import as_write_error
from ..file_io.writer import Writer
from ..modlog.log import Record, WriteBackLog
from ..modlog.tails import Tails
from ..salvage.changes import LostChange, Outcome, Salvage
from .metadata import Metadata
from .session_locks import SessionLocks

log = logging.getLogger(__name__)


class LostChanges:
    """Saves the data of each such change, fails its open files, and fences its process."""

    def __init__(
        self,
        changes: WriteBackLog,
        tails: Tails,
        files: FileTable,
        metadata: Metadata,
        writer: Writer,
        locks: SessionLocks,
        salvage: Salvage,
    ) -> None:
        self._changes = changes
        self._tails = tails
        self._files = files
        self._metadata = metadata
        self._writer = writer
        self._locks = locks
        self._salvage = salvage
        self._waiting: list[int] | None = None
        """The inodes of ``save_waiting``, once it was called or is too late."""

    def report(self, record: Record, cause: TideError) -> None:
        """Nobody misses a change if this mount has deleted and closed its file, or if the
        leader recovers all of its data."""
        after = record.result
        file = self._files.peek(after.inode)
        is_open = file is not None and file.openings > 0
        is_missed = bool(is_open or after.links or record.deletes_in)
        is_missed = is_missed and not self._is_synced(record)
        error = as_write_error(cause.copy(f"{record}: {cause.detail}"))
        if record.request is None and record.detached is None:
            self._writer.lose(record.file, cause, reported=True, saves=is_missed)
        elif is_missed:
            self._salvage.add(record.for_salvage(cause))
            if file is not None and file.half_written and not record.is_reported:
                self._writer.lose(file, error, reported=True)  # a call that waits for the log
        if is_missed:
            log.warning(
                "lost: %s, which was already applied locally, is refused: %s", record, cause.detail
            )
            if not record.is_reported:
                self._metadata.report_loss([attributes.inode for attributes in record.after], error)
            if cause.code is not Code.FENCED:
                self._locks.forfeit(record.owners)

    def _is_synced(self, record: Record) -> bool:
        inode = record.result.inode
        tail = self._tails.of_expired_sessions.get(inode) or self._tails.open.get(inode)
        return record.request is None and tail is not None and tail.is_complete

    def diverted(self, inode: int) -> None:
        """Fail the writers of a file whose changes go to a conflict copy. Their further writes
        would change the version of another client."""
        file = self._files.peek(inode)
        if file is not None and file.writers:
            error = TideError(Code.DEVICE_ERROR, f"the writes to inode {inode} are in a copy")
            if file.half_written:
                self._writer.lose(file, error, reported=True)
            file.report_loss(error)

    def yielded(self, record: Record) -> None:
        """Fail the next fsync(2) of the directory. Its success would tell a program that has used
        O_EXCL or link(2) that the name is its own."""
        error = TideError(Code.DEVICE_ERROR, f"{record}: another client has taken the name")
        self._metadata.report_loss([record.directories[-1].inode], error, record.result.inode)

    def save_waiting(self) -> None:
        """Save the data that mode ``nfs`` buffers, because the mount may be killed while it ends.
        No call may write any more."""
        if self._waiting is None:
            self._waiting = []
            cause = TideError(Code.DEVICE_ERROR, "its mount was stopped before it was sent")
            for file in self._files.modified():
                if not file.has_deferred and file.parked is None and self._is_missed(file):
                    pieces = file.unsaved.changed_data()
                    change = LostChange(file.inode, "write", cause, pieces, file.size)
                    self._salvage.add(change._replace(outcome=Outcome.WAITING))
                    self._waiting.append(file.inode)

    def end_waiting(self) -> None:
        """Undo ``save_waiting``, because the data is sent, or saved as lost."""
        for inode in self._waiting or ():
            self._salvage.withdraw(inode)
        self._waiting = []

    def _is_missed(self, file: File) -> bool:
        is_wanted = file.lost is None and not self._metadata.is_unlinked(file.inode)
        return is_wanted and self._writer.is_acknowledged(file)

    def save_unsent(self, cause: TideError, *, is_journaled: bool) -> list[int]:
        """Save what the mount still buffers when it ends, and return the inodes. The servers may
        have a part of it. ``is_journaled``: the log needs no copy, and does not count."""
        records = [] if is_journaled else list(self._changes)
        files = [
            file
            for file in self._files.modified()
            if not (is_journaled and file.has_deferred and file.parked is None)
        ]
        inodes = [*(record.result.inode for record in records), *(file.inode for file in files)]
        self._salvage.forget_discarded(inodes)
        for record in records:
            if record.request is not None or record.detached:
                self._salvage.add(record.for_salvage(cause))
        for file in files:
            if self._is_missed(file):
                self._writer.save(file, cause)
            if file.parked is not None:
                self._salvage.withdraw(file.inode)
        return inodes
