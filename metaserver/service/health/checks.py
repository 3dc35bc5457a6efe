"""All health checks of the leader."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from ....fs.messages.health import Alert
from ..leader import Leader
from . import (
    addresses,
    chunkservers,
    damage,
    disks,
    internal_errors,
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
    metaservers.check_metaservers,
    chunkservers.check_chunkservers,
    addresses.check_addresses,
    disks.check_disks,
    replicas.check_replicas,
    replicas.check_lost,
    damage.check_damage,
    internal_errors.check_internal_errors,
    space.check_space,
    schedules.check_schedules,
    maintenance.check_maintenance,
    recovery.backup_old,
    recovery.recovery_hold,
    recovery.former_members,
    check_authority,
)


def _names_only(check: Check) -> Check:
    """Wrap a check so that it yields one finding for each name and severity, without the causes."""

    def reduced(leader: Leader) -> Iterator[Alert]:
        for name, severity in dict.fromkeys((one.name, one.severity) for one in check(leader)):
            cause = f"the check {name} has findings, which this machine may not see"
            yield Alert(name, severity, cause, "run `tidefs status` with unlimited access")

    return reduced


FOR_LIMITED: dict[Check, Check] = {
    metaservers.check_metaservers: metaservers.check_metaservers,
    chunkservers.check_chunkservers: chunkservers.check_chunkservers,
    addresses.check_addresses: addresses.check_addresses,
    disks.check_disks: _names_only(disks.check_disks),
    replicas.check_replicas: replicas.check_replicas,
    replicas.check_lost: _names_only(replicas.check_lost),
    damage.check_damage: damage.check_damage,
    internal_errors.check_internal_errors: _names_only(internal_errors.check_internal_errors),
    space.check_space: space.check_space,
    schedules.check_schedules: schedules.count_schedules,
    maintenance.check_maintenance: maintenance.check_maintenance,
    recovery.backup_old: recovery.backup_old,
    recovery.recovery_hold: recovery.recovery_hold,
    recovery.former_members: _names_only(recovery.former_members),
}
"""The form of each check for a machine with limited access. Checks that are not listed are hidden:
even the name of a finding about the authority would reveal that a retired key is still valid."""


def alerts(leader: Leader, *, limited: bool = False) -> list[Alert]:
    """The findings of all checks. ``limited``: for a machine with limited access."""
    checks = FOR_LIMITED.values() if limited else CHECKS
    return [alert for check in checks for alert in check(leader)]
