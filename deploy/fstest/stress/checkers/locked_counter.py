"""Checks the increments of a counter under an exclusive lock. Does no I/O.

A holder can lose its lock without noticing, so only the periods without a fault on the holder's
mount count as held (docs/spec/locks.md).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise

from ..model import ViolationError, WorkloadStep
from . import excused
from .exposure import ExposedChange, Exposure

EXCLUSIVE = "an exclusive lock has one holder at a time"
NO_LOST_UPDATE = "no update under a lock is lost"
TOKENS = "fencing tokens increase"


@dataclass
class Increment:
    """The calls under one lock; None for those that the holder did not reach. ``change`` begins
    before the lock request. ``value``: the result of ``read``; the holder writes one more.
    ``token``: 0 if the file system has none."""

    change: ExposedChange
    lock: WorkloadStep
    token: int = 0
    value: int | None = None
    read: WorkloadStep | None = None
    write: WorkloadStep | None = None
    unlock: WorkloadStep | None = None

    @property
    def granted_s(self) -> float:
        """When the lock request returned."""
        return self.lock.ended_s or self.lock.began_s

    @property
    def steps(self) -> list[WorkloadStep]:
        """The calls in order."""
        return [step for step in (self.lock, self.read, self.write, self.unlock) if step]


def check_counter(
    name: str, increments: Iterable[Increment], exposure: Exposure
) -> list[Increment]:
    """Return the increments that could be checked, or raise ViolationError. The counter began at
    0."""
    ordered = sorted(increments, key=lambda increment: increment.granted_s)
    held = [increment for increment in ordered if _held_until_read(increment, exposure)]
    for first, second in pairwise(held):
        _check_exclusion(name, first, second, exposure)
        _check_tokens(name, first, second)
    _check_values(name, ordered, held, exposure)
    for first, second in pairwise(increment for increment in ordered if increment.read):
        if not _follows(first, second):
            affected = second if exposure.is_certain(first.change) else first
            is_offline = exposure.may_be_offline(affected.change)
            excuse = excused.OFFLINE if is_offline else excused.LOST_LOCK
            exposure.ledger.use(excuse, affected.lock.scope(name))
    return held


def _follows(first: Increment, second: Increment) -> bool:
    """Whether two consecutive increments need no excuse."""
    least = (first.value or 0) + bool(first.write)
    is_current = second.value is not None and second.value >= least
    is_exclusive = first.steps[-1].began_s <= second.granted_s
    return is_current and is_exclusive and _has_later_token(first, second)


def _has_later_token(first: Increment, second: Increment) -> bool:
    """A mount that has cached a lock grants it again with the same token."""
    repeated = first.token == second.token and first.lock.mount == second.lock.mount
    return repeated or not second.token or second.token > first.token


def _held_until_read(increment: Increment, exposure: Exposure) -> bool:
    read = increment.read
    change = increment.change
    if read is None or read.ended_s is None:
        return False
    # A fault can delay the reply to a lock request beyond the end of the session.
    return exposure.is_certain(
        ExposedChange(change.mount, change.began_s, read.ended_s, file=change.file)
    )


def _check_exclusion(name: str, first: Increment, second: Increment, exposure: Exposure) -> None:
    last = first.unlock if exposure.is_certain(first.change) else first.read
    if last and second.granted_s < last.began_s:
        detail = f"{second.lock.mount} locked {name} while {first.lock.mount} held the lock"
        raise ViolationError(EXCLUSIVE, detail, [first.lock, second.lock, last], [name])


def _check_tokens(name: str, first: Increment, second: Increment) -> None:
    if not _has_later_token(first, second):
        detail = f"the lock with token {second.token} followed the lock with token {first.token}"
        raise ViolationError(TOKENS, detail, [first.lock, second.lock], [name])


def _check_values(
    name: str, ordered: list[Increment], held: list[Increment], exposure: Exposure
) -> None:
    """A holder reads at least what the last certain increment wrote, and only what somebody
    wrote."""
    written = {0} | {
        increment.value + 1
        for increment in ordered
        if increment.write and increment.value is not None
    }
    least = 0
    proof = list[WorkloadStep]()
    for increment in held:
        value = increment.value
        mount = increment.lock.mount
        if value is None or value not in written:
            detail = f"{mount} read a value from {name} that nobody wrote"
            raise ViolationError(NO_LOST_UPDATE, detail, increment.steps[:2], [name])
        if value < least:
            detail = f"{mount} read {value} from {name}, which had reached {least}"
            raise ViolationError(NO_LOST_UPDATE, detail, [*proof, *increment.steps[:2]], [name])
        if increment.write and exposure.is_certain(increment.change):
            least = value + 1
            proof = increment.steps
