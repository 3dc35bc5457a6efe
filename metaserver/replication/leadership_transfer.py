"""Transfers the leadership to another voter, on request or before a shutdown."""

import logging

from ...fs.errors import Code, TideError
from ...fs.ports.clock import Clock, elapsed_ns
from ..raft.contract import FollowerProgress
from .driver import Driver
from .reconfiguration_plan import name_of, names_of

ACTIVE_WITHIN_MS = 2_000
"""A member counts as up if a message from it has arrived within this time."""

log = logging.getLogger(__name__)


async def transfer_leadership(driver: Driver, clock: Clock, server: int) -> None:
    """Make a voter the leader (0: the voter with the longest log), and wait until it leads.

    Raises INVALID or UNAVAILABLE with the reason.
    """
    voters = driver.core.configuration.voters
    logs = {
        voter: progress.match_index
        for voter, progress in driver.core.progress().items()
        if voter in voters and is_active(progress, clock)
    }
    if not (server or logs):
        raise TideError(Code.UNAVAILABLE, "no other voting member is up, so none can take over")
    receiver = server or max(logs, key=lambda voter: (logs[voter], voter))
    if receiver == driver.core.leader:
        return
    if receiver not in voters:
        raise TideError(
            Code.INVALID,
            f"{name_of(receiver)} has no vote and cannot lead; the voters are {names_of(voters)}",
        )
    if receiver not in logs:
        raise TideError(Code.UNAVAILABLE, f"{name_of(receiver)} is down: start it first")
    log.info("handing over to %s", name_of(receiver))
    await driver.transfer(receiver)


def is_active(progress: FollowerProgress, clock: Clock) -> bool:
    """Whether a follower has answered recently."""
    silent_ns = elapsed_ns(clock) - progress.heard_ns
    return progress.heard_ns > 0 and silent_ns <= ACTIVE_WITHIN_MS * 10**6
