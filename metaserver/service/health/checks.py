"""All health checks of the leader."""

from collections.abc import Callable, Iterable

from ....fs.messages.health import Alert
from ..leader import Leader
from . import (
    chunkservers,
    damage,
    disks,
    maintenance,
    metaservers,
    recovery,
    replicas,
    schedules,
    space,
)
from .authority import check_authority

Check = Callable[[Leader], Iterable[Alert]]

CHECKS: tuple[Check, ...] = (
    metaservers.check,
    chunkservers.check,
    disks.check,
    replicas.check,
    damage.check,
    space.check,
    schedules.check,
    maintenance.check,
    recovery.backup_old,
    recovery.recovery_hold,
    recovery.former_members,
    check_authority,
)

FOR_LIMITED: dict[Check, Check] = {
    schedules.check: schedules.check_without_paths,
    disks.check: lambda leader: (),
}
"""The substitutes for checks whose findings a machine with limited access must not see."""


def alerts(leader: Leader, *, limited: bool = False) -> list[Alert]:
    """The findings of all checks. ``limited``: for a machine with limited access."""
    checks = (FOR_LIMITED.get(check, check) if limited else check for check in CHECKS)
    return [alert for check in checks for alert in check(leader)]
