"""Checks sessions, their budgets and their write-back logs. Pure."""

from collections.abc import Iterator

from ..tables.catalog import Tables
from .finding import Finding, found


def check_sessions(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    nonces = {record.nonce: record.session for record in tables.sessions.all()}
    if nonces != dict(tables.sessions.all_nonces()):
        yield found("sessions", "the index of nonces does not match them")
    for session in set(tables.sessions.all_slots()) - set(nonces.values()):
        if tables.sessions.retained_for(session) is None:
            yield found(f"slots of session {session}", "the session has ended")
    for session in set(tables.quotas.budgets.sessions()) - set(nonces.values()):
        yield found(f"budgets of session {session}", "the session has ended")
    yield from _write_back_logs(tables)


def _write_back_logs(tables: Tables) -> Iterator[Finding]:
    """Check that the inode ranges increase: the table relies on this to find an inode's log."""
    taken = 0
    for log in tables.write_back_logs.all():
        if not taken <= log.first_inode <= log.next_inode <= log.end_inode:
            yield found(
                f"write-back log {log.number}",
                f"it may create inodes {log.next_inode} to {log.end_inode - 1}, but those up to"
                f" {taken} belong to earlier logs",
            )
        taken = log.end_inode
    if taken > tables.totals.next_inode:
        yield found(
            "write-back logs", f"they reserve inodes up to {taken}, which were never issued"
        )
