"""The check of sessions, of their budgets and of their modification logs. Pure."""

from collections.abc import Iterator

from ..tables.catalog import Tables
from .finding import Finding, found


def check_sessions(tables: Tables) -> Iterator[Finding]:
    """Every finding."""
    nonces = {record.nonce: record.session for record in tables.sessions.all()}
    if nonces != dict(tables.sessions.all_nonces()):
        yield found("sessions", "their nonces do not agree with them")
    for session in set(tables.sessions.all_slots()) - set(nonces.values()):
        yield found(f"slots of session {session}", "it is gone")
    for session in set(tables.quotas.budgets.sessions()) - set(nonces.values()):
        yield found(f"budgets of session {session}", "it is gone")
    yield from _modification_logs(tables)


def _modification_logs(tables: Tables) -> Iterator[Finding]:
    """The table looks up the log of an inode number by this order."""
    taken = 0
    for log in tables.modlogs.all():
        if not taken <= log.first_inode <= log.next_inode <= log.end_inode:
            yield found(
                f"modification log {log.number}",
                f"it may make inodes {log.next_inode} to {log.end_inode - 1}, and those up to"
                f" {taken} belong to earlier ones",
            )
        taken = log.end_inode
    if taken > tables.totals.next_inode:
        yield found("modification logs", f"inodes up to {taken} are theirs, and were never given")
