"""Grants the waiting locks that only the order of the queue delays.

Linux grants a lock whenever no held lock conflicts. A program may rely on that: its first process
holds a read lock, and waits for a second process that requests one. If the second stayed behind a
waiting writer, all three would wait for ever, and the lock table would show no cycle.
"""

import logging

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import LOCK_ORDER_MS
from ..replication.driver import Driver
from ..state.entries import GrantOutOfOrder
from ..state.locks.wait_queue import LockArbiter
from ..state.machine import State

GRANTED_AT_ONCE = 100
"""The most locks in one entry."""

log = logging.getLogger(__name__)


async def end_long_waits(state: State, driver: Driver) -> None:
    """Grant each waiting lock that is free in two successive rounds, until cancelled."""
    earlier: set[tuple[int, int]] = set()
    while True:
        await trio.sleep(LOCK_ORDER_MS / 1000)
        free = _free_waits(state)
        due = sorted(free & earlier)
        earlier = free
        try:
            if due:
                await driver.perform(GrantOutOfOrder(due[:GRANTED_AT_ONCE]))
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            log.warning("%d waiting locks cannot be granted yet: %s", len(due), error)


def _free_waits(state: State) -> set[tuple[int, int]]:
    """The ticket and the inode of each waiting lock that no held lock conflicts with."""
    if not state.totals.locks_held:
        return set()
    locks = state.tables.locks
    arbiter = LockArbiter(locks)
    return {(lock.ticket, lock.inode) for lock in locks.all_waiting() if arbiter.is_free(lock)}
