"""The write-back logs of clients: their inode numbers, and the last batch of each. Does no I/O.

A log outlives an expired session, so that a batch whose reply was lost with the session is not
applied again in the next session. The logs of a session that is closed cleanly are deleted with it.
The logs of clients that never return are deleted a day after the end of their session. A durable
log is retained for a year, however its session ends.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ....fs.codec import pack, unpack_stored
from ....fs.errors import Code, TideError
from ....fs.messages.modlog import JournalProgress, Reintegrated
from ....fs.replicated_limits import (
    DURABLE_LOG_RETENTION_MS,
    LOG_INODES,
    LOG_INODES_GROWTH,
    LOG_INODES_MIN,
    OPEN_TAILS_PER_SESSION_MAX,
    WRITE_BACK_LOG_RETENTION_MS,
)
from .. import keys
from ..kv import KeyValue
from ..records import Totals
from .sessions import Sessions

_NS_PER_MS = 10**6


class WriteBackLogRecord(msgspec.Struct):
    """One log. ``reply``: the fields of the reply to its last batch."""

    number: int
    session: int
    next_inode: int
    end_inode: int
    used_ns: int
    batch: int = 0
    reply: list[object] = msgspec.field(default_factory=list)
    overwritten: list[int] = msgspec.field(default_factory=list)
    """Files whose content the client may have changed without a report."""
    machine: int = 0
    """The session's machine, if its access is limited: its changes are checked (`rights.py`)."""
    count: int = LOG_INODES
    """The size of its range of inode numbers."""
    is_durable: bool = False
    progress: JournalProgress | None = None
    """None unless the client has a journal."""

    @property
    def first_inode(self) -> int:
        """The start of its range of inode numbers."""
        return self.end_inode - self.count

    def take(self, inode: int) -> None:
        """Consume one of the log's inode numbers. They only increase, so none is used twice."""
        if not self.next_inode <= inode < self.end_inode:
            raise TideError(
                Code.INVALID,
                f"inode {inode} is not modification log {self.number}'s to make: it may make"
                f" {self.next_inode} to {self.end_inode - 1}",
            )
        self.next_inode = inode + 1


class _Summary(NamedTuple):
    """The fields of a log by which logs are searched. A later log has a higher number, and higher
    inodes."""

    number: int
    end_inode: int
    session: int
    used_ns: int
    is_durable: bool
    journal: int


class WriteBackLogs:
    """All logs, by number: the index of the entry that began the log.

    ``_summaries`` is an index in memory: built from the records at its first use, and kept up to
    date.
    """

    def __init__(self, kv: KeyValue, totals: Totals, sessions: Sessions) -> None:
        self._kv = kv
        self._totals = totals
        self._sessions = sessions
        self._known_summaries: list[_Summary] | None = None

    @property
    def _summaries(self) -> list[_Summary]:
        if self._known_summaries is None:
            self._known_summaries = [_summary_of(log) for log in self.all()]
        return self._known_summaries

    def get(self, number: int) -> WriteBackLogRecord | None:
        """The log, or None when it has ended."""
        if not 0 < number <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.MODLOG, number))
        return None if packed is None else _record(number, packed)

    def require(self, number: int) -> WriteBackLogRecord:
        """The log; raises INVALID when it has ended."""
        found = self.get(number)
        if found is None:
            raise TideError(Code.INVALID, f"there is no modification log {number}")
        return found

    def count_after(self, ended: int) -> int:
        """The number of inode numbers for the log that replaces ``ended`` (0: none).

        The client of a deleted log moves its unsent inodes to the same offsets in the new range.
        The size of the old range is unknown, so the new range has the maximum size.
        """
        found = self.get(ended)
        if ended and found is None:
            return LOG_INODES
        used = 0 if found is None else found.next_inode - found.first_inode
        return min(max(LOG_INODES_GROWTH * used, LOG_INODES_MIN), LOG_INODES)

    def begin(self, number: int, session: int, time_ns: int, count: int) -> WriteBackLogRecord:
        """Begin a log, with its own range of ``count`` inode numbers."""
        first = self._totals.next_inode
        self._totals.next_inode += count
        log = WriteBackLogRecord(number, session, first, first + count, time_ns, count=count)
        log.machine = self._sessions.machine(session)
        self.put(log)
        return log

    def put(self, log: WriteBackLogRecord) -> None:
        """Write a log."""
        summaries = self._summaries
        fields = msgspec.structs.astuple(log)[1:]
        if log.progress is None:
            fields = fields[: -1 if log.is_durable else -2]
        # as in the cluster versions that have no such fields
        if log.count == LOG_INODES and not log.is_durable:
            fields = fields[: -1 if log.machine else -2]
        self._kv.put(keys.numbered(keys.MODLOG, log.number), pack(fields))
        at = bisect_left(summaries, log.number, key=_number_of)
        summaries[at : at + self._is_at(at, log.number)] = [_summary_of(log)]

    def creator_of(self, inode: int) -> WriteBackLogRecord | None:
        """The log that has this inode number and has not used it yet."""
        summaries = self._summaries
        at = bisect_right(summaries, inode, key=_end_of)
        log = self.get(summaries[at].number) if at < len(summaries) else None
        return log if log is not None and log.next_inode <= inode else None

    def of_journal(self, journal: int) -> list[WriteBackLogRecord]:
        """The logs of a journal: at most one of each machine."""
        found = (summary for summary in self._summaries if journal and summary.journal == journal)
        return [self.require(summary.number) for summary in found]

    def note_kept_tail(self, session: int, inode: int, size: int, data_version: int) -> None:
        """Tell the journals of a session that one of its tails has given a file this size."""
        for summary in [one for one in self._summaries if one.session == session and one.journal]:
            log = self.require(summary.number)
            assert log.progress is not None
            others = [kept for kept in log.progress.kept_tails if kept[0] != inode]
            kept_tails = [*others, (inode, size, data_version)][-OPEN_TAILS_PER_SESSION_MAX:]
            log.progress = replace(log.progress, kept_tails=kept_tails)
            self.put(log)

    def sessions(self) -> set[int]:
        """The sessions that have logs."""
        return {summary.session for summary in self._summaries}

    def overwritten_in(self, session: int) -> list[int]:
        """Files that a session may have changed without a report, although it has acknowledged the
        changes to applications."""
        logs = [
            self.get(summary.number) for summary in self._summaries if summary.session == session
        ]
        return [inode for log in logs if log is not None for inode in log.overwritten]

    def drop(self, number: int) -> None:
        """Delete a log, if it exists."""
        if not 0 < number <= keys.NUMBER_MAX:
            return
        summaries = self._summaries
        self._kv.delete(keys.numbered(keys.MODLOG, number))
        at = bisect_left(summaries, number, key=_number_of)
        del summaries[at : at + self._is_at(at, number)]

    def _is_at(self, at: int, number: int) -> bool:
        return at < len(self._summaries) and self._summaries[at].number == number

    def end(self, session: int, time_ns: int, *, expired: bool) -> None:
        """Delete the logs of a session that was closed cleanly. The logs of an expired session can
        be continued in another session for a day. Logs also last as long as the replies of their
        session, because a mount that goes offline with a batch in flight closes that session."""
        for summary in list(self._summaries):
            if summary.session != session:
                if (
                    self._is_outdated(summary, time_ns)
                    and self._sessions.get(summary.session) is None
                ):
                    self.drop(summary.number)
            elif self._ends_with_session(summary, expired=expired):
                self.drop(summary.number)
            else:
                log = self.require(summary.number)
                log.used_ns = time_ns
                self.put(log)

    def _ends_with_session(self, summary: _Summary, *, expired: bool) -> bool:
        is_continued = expired or summary.is_durable
        return not is_continued and self._sessions.retained_for(summary.session) is None

    def _is_outdated(self, summary: _Summary, time_ns: int) -> bool:
        retention_ms = (
            DURABLE_LOG_RETENTION_MS if summary.is_durable else WRITE_BACK_LOG_RETENTION_MS
        )
        return (
            time_ns - summary.used_ns > retention_ms * _NS_PER_MS
            and self._sessions.retained_for(summary.session) is None
        )

    def all(self) -> Iterator[WriteBackLogRecord]:
        """Every log."""
        for key, packed in self._kv.scan(keys.MODLOG):
            yield _record(keys.last_number(key), packed)


def _summary_of(log: WriteBackLogRecord) -> _Summary:
    journal = 0 if log.progress is None else log.progress.journal
    return _Summary(log.number, log.end_inode, log.session, log.used_ns, log.is_durable, journal)


def _record(number: int, packed: bytes) -> WriteBackLogRecord:
    log = WriteBackLogRecord(number, *unpack_stored(packed))
    if log.progress is not None:
        log.progress = msgspec.convert(log.progress, JournalProgress)
    return log


def _number_of(summary: _Summary) -> int:
    return summary.number


def _end_of(summary: _Summary) -> int:
    return summary.end_inode


def last_reply(log: WriteBackLogRecord) -> Reintegrated:
    """The reply to the last batch of a log."""
    return msgspec.convert(log.reply, Reintegrated)
