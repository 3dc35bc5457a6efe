"""Converts log records to entries of the state machine."""

from ...fs.codec import decode, unpack
from ..raft.contract import Kind, Record
from ..state.entries import LogEntry, Noop, SetMembers


def entry_of(record: Record, time_ns: int) -> LogEntry:
    """Convert a record, identically on every member. Raft's own records have no time, and get
    ``time_ns``, the time of the state."""
    if record.kind is Kind.ENTRY:
        return decode(LogEntry, record.body)
    members = record.kind is Kind.MEMBERS
    return LogEntry(
        index=record.index,
        term=record.term,
        time_ns=time_ns,
        session=0,
        slot=0,
        sequence=0,
        method=SetMembers.METHOD if members else Noop.METHOD,
        fields=[unpack(record.body)] if members else [],
        payload=b"",
    )
