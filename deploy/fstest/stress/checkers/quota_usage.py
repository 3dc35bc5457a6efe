"""Checks the enforcement of one quota against bounds of the usage over time. Does no I/O."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

from ..model import Fault, ViolationError, WorkloadStep
from .delivery import Delivery, faults_near

WITHIN = "usage never exceeds a quota"
JUSTIFIED = "EDQUOT comes only when a quota is used up"
RELEASE_S = 0.5
"""The kernel releases a closed file in the background, and an open file retains its space."""
REPORT_S = 3.0
"""How long a mount may take to report a close (docs/spec/volumes.md, "Deleting")."""
STEPS_MAX = 11


@dataclass(eq=False)
class Charge:
    """One file, which is written once. ``removal``: the last attempt to remove it. ``refused``: the
    write failed with EDQUOT. ``interrupted_removal_s``: when an earlier attempt began."""

    name: str
    user: int
    write: Delivery
    removal: Delivery | None = None
    refused: bool = False
    interrupted_removal_s: float = inf

    def note_removal(self, removal: Delivery) -> None:
        """Record an attempt to remove the file. An earlier attempt may have had its effect."""
        if self.removal is not None and not self.removal.is_void:
            self.interrupted_removal_s = min(self.interrupted_removal_s, self.removal.step.began_s)
        self.removal = removal

    def surely_counts(self, at_s: float) -> bool:
        """Whether the whole file was on the servers at the time."""
        write = self.write
        is_accepted = write.is_complete and write.is_direct and not write.is_doubtful
        removed_s = inf if self.removal is None else self.removal.step.began_s
        return is_accepted and write.arrived_s <= at_s < min(removed_s, self.interrupted_removal_s)

    def may_count(self, began_s: float, ended_s: float) -> bool:
        """Whether any part of the file may have used space within the period."""
        removal = self.removal
        is_removed = removal is not None and removal.is_complete and not removal.is_doubtful
        freed_s = removal.arrived_s + RELEASE_S if removal and is_removed else inf
        return not self.write.is_void and self.write.leaves_s <= ended_s and began_s <= freed_s


@dataclass(frozen=True)
class CheckedQuota:
    """``user``: None for the quota of the volume."""

    user: int | None
    bytes_max: int

    def __str__(self) -> str:
        owner = "the volume" if self.user is None else f"user {self.user}"
        return f"the quota of {owner} ({self.bytes_max} bytes)"

    def covers(self, user: int) -> bool:
        """Whether the files of a user count against the quota."""
        return self.user in (None, user)


def check_limits(quotas: Sequence[CheckedQuota], charges: Sequence[Charge]) -> int:
    """Return the number of accepted writes, or raise ViolationError."""
    accepted = [charge for charge in charges if charge.surely_counts(charge.write.arrived_s)]
    for charge in accepted:
        stored = [other for other in accepted if other.surely_counts(charge.write.arrived_s)]
        for quota in quotas:
            writes = [other.write for other in stored if quota.covers(other.user)]
            if (used := sum(write.size for write in writes)) > quota.bytes_max:
                detail = f"files of {used} bytes existed at once, which exceeds {quota}"
                raise ViolationError(WITHIN, detail, _steps(writes))
    return len(accepted)


def check_refusals(
    quotas: Sequence[CheckedQuota], charges: Sequence[Charge], faults: Sequence[Fault]
) -> int:
    """Return the number of refused writes, or raise ViolationError. During a fault, the session of
    a mount can hold removed files whose close it had not reported when the fault began."""
    refused = [charge for charge in charges if charge.refused]
    for charge in refused:
        step = charge.write.step
        ended_s = inf if step.ended_s is None else step.ended_s
        near = faults_near(faults, step.began_s, ended_s)
        began_s = min([step.began_s, *(fault.began_s - REPORT_S for fault in near)])
        others = [
            other for other in charges if other is not charge and other.may_count(began_s, ended_s)
        ]
        if not _exceeds(quotas, charge, others, _bytes_max):
            used = sum(other.write.size for other in others)
            limits = " and ".join(str(quota) for quota in quotas if quota.covers(charge.user))
            detail = f"{step.what} fits into {limits}: all other files had at most {used} bytes"
            raise ViolationError(JUSTIFIED, detail, _steps([other.write for other in others], step))
    return len(refused)


def needs_excuse(
    quotas: Sequence[CheckedQuota], charges: Sequence[Charge], refused: Charge
) -> bool:
    """Whether the files that can have existed during a refused write left room for it."""
    period = refused.write.step.began_s, refused.write.step.ended_s or inf
    others = [other for other in charges if other is not refused and other.may_count(*period)]
    return not _exceeds(quotas, refused, others, lambda charge: charge.write.size)


def _exceeds(
    quotas: Sequence[CheckedQuota],
    charge: Charge,
    others: list[Charge],
    size: Callable[[Charge], int],
) -> bool:
    return any(
        sum(size(counted) for counted in [*others, charge] if quota.covers(counted.user))
        > quota.bytes_max
        for quota in quotas
        if quota.covers(charge.user)
    )


def _bytes_max(charge: Charge) -> int:
    """An interrupted upload can leave its data in a second, unnamed file."""
    write = charge.write
    is_repeated = not charge.refused and (write.is_doubtful or not write.is_direct)
    return write.size * (2 if is_repeated else 1)


def _steps(writes: list[Delivery], *last: WorkloadStep) -> list[WorkloadStep]:
    return [*(write.step for write in writes[-STEPS_MAX:]), *last]
