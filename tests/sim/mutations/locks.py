"""Mutations of locking: see ``catalog.py``."""

from collections.abc import Mapping
from typing import Any

from tidefs.chunkserver.replication.write_order import WriteOrder
from tidefs.client.file_io.file import File
from tidefs.client.file_io.push import Pusher
from tidefs.client.locks.manager import LockManager, _Tickets
from tidefs.client.vfs.append import Appender, _AppendLock
from tidefs.client.vfs.paged_files import PagedFiles
from tidefs.client.vfs.session_locks import SessionLocks
from tidefs.metaserver.chunks.write_grants import Grants
from tidefs.metaserver.sessions.failed_writers import FailedWriters
from tidefs.metaserver.sessions.session_leases import SessionLeases
from tidefs.metaserver.state.locks.wait_queue import LockArbiter
from tidefs.metaserver.state.operations import sessions

from ..harness import nemesis_locks
from .mutation import ONE_MEMBER, Mutation, all_of, constants, nothing, nothing_soon, patching

FOR_EVER_NS = 1 << 62

# --- the lock table ----------------------------------------------------------------------------


def _keeps_locks(_end_locks: Any) -> Any:
    return lambda *_, **__: []


def _forgets_the_first(waiting: Any) -> Any:
    """Skip the first of several waiters."""
    return lambda self, place: waiting(self, place)[1:] or waiting(self, place)


def _serves_anybody(_may_be_granted: Any) -> Any:
    return lambda self, lock: self.is_free(lock)


def _sees_no_circle(_would_deadlock: Any) -> Any:
    return lambda self, lock: False


def _old_tokens(take: Any) -> Any:
    return lambda self, lock, token: take(self, lock, max(1, token - token % 2 * 20))


def _short_leases(begin: Any) -> Any:
    """Expire a session before its lease has ended on the client."""

    def begin_short(self: SessionLeases, lease_ms: int, **earlier: int) -> None:
        begin(self, lease_ms, **earlier)
        self._wait_ns //= 2

    return begin_short


# --- clients -----------------------------------------------------------------------------------


def _believes_for_ever(_in_doubt: Any) -> Any:
    return lambda self, file: False


def _takes_a_turn_unasked(_ensure_lock: Any) -> Any:
    async def take(self: Appender, file: File) -> None:
        if not self.has_append_lock(file):
            self._held[file.inode] = _AppendLock(file, file.size, FOR_EVER_NS, waited=True)

    return take


# --- the runs that reveal each mutation --------------------------------------------------------

TWO: Mapping[str, Any] = {
    **ONE_MEMBER,
    "callers": 0,
    "lock_callers": 0,
    "clients": 2,
    "applications": 0,
    "rivals": 0,
    "lockers": 0,
    "counters": 0,
    "appenders": 0,
    "walkers": 0,
    "chunkservers": 1,
    "replicas": 1,
    "steps": 15,
    "think_max_s": 0.1,
    "faults": (),
    "pause_max_s": 1.0,
}
LOCKING = {**TWO, "lockers": 4}
COUNTING = {**TWO, "counters": 2}
LOSING = {**COUNTING, "mode": "nfs", "steps": 12, "faults": ("strand_writer",), "pause_max_s": 0.2}
LATE_WRITES = constants(nemesis_locks, LOST_FOR_MAX_S=50, WORK=("WriteChunk",))
APPENDING = {**TWO, "appenders": 2}

BROKEN_LOCKS: dict[str, Mutation] = {
    "locks-outlive-sessions": Mutation(
        patched=all_of(
            patching(sessions, "end_locks", _keeps_locks),
            patching(sessions, "silence_locks", _keeps_locks),
        ),
        options={**LOCKING, "faults": ("kill_client",)},
    ),
    "forgets-waiters": Mutation(
        patched=patching(LockArbiter, "waiting", _forgets_the_first), options=LOCKING
    ),
    "serves-anybody": Mutation(
        patched=patching(LockArbiter, "may_be_granted", _serves_anybody), options=LOCKING
    ),
    "sees-no-circle": Mutation(
        patched=patching(LockArbiter, "would_deadlock", _sees_no_circle), options=LOCKING
    ),
    "old-tokens": Mutation(patched=patching(LockArbiter, "take", _old_tokens), options=LOCKING),
    "short-leases": Mutation(
        patched=patching(SessionLeases, "__init__", _short_leases),
        options={**LOCKING, "faults": ("freeze_client", "strand_client")},
    ),
    "unlocks-before-flush": Mutation(
        patched=patching(PagedFiles, "before_unlock", nothing_soon),
        options={**COUNTING, "mode": "nfs"},
    ),
    "believes-its-cache": Mutation(
        patched=patching(PagedFiles, "lock_granted", nothing_soon),
        options={**COUNTING, "mode": "nfs"},
    ),
    "forgets-no-locks": Mutation(
        patched=all_of(
            patching(SessionLocks, "_lost", nothing),
            patching(SessionLocks, "_changed", nothing),
        ),
        options=LOSING,
        set_up=LATE_WRITES,
    ),
    "takes-late-writes": Mutation(
        patched=all_of(
            patching(WriteOrder, "check_fence", nothing),
            patching(Pusher, "renew_grants", nothing_soon),
            patching(FailedWriters, "_doubt", nothing_soon),
            patching(Grants, "forget_session", nothing),
        ),
        options=LOSING,
        set_up=LATE_WRITES,
    ),
    "hears-no-notice": Mutation(
        patched=all_of(
            patching(LockManager, "granted", nothing),
            patching(_Tickets, "_start_polling", nothing),
        ),
        options=LOCKING,
    ),
    "appends-without-turn": Mutation(
        patched=patching(Appender, "_ensure_lock", _takes_a_turn_unasked), options=APPENDING
    ),
}
