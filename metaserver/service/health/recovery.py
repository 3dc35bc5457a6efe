"""The health checks of backups and of recoveries."""

from collections.abc import Iterator

import trio

from ....fs.ids import ServerId, server_name
from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.recovery import RECOVERY_HOLD
from ..leader import Leader

BACKUP_MAX_AGE_MS = 7 * 86_400_000
"""The default of ``backup_max_age``, which applies once the cluster has had a backup."""
FORMER_MEMBER_SHOWN_S = 600.0
"""How long a former member is reported after it has stopped. The status on its own machine reports
it until it rejoins."""
_CREATE = "run `tidefs backup create SOURCE FILE`, and keep the file on another machine"


def backup_old(leader: Leader) -> Iterator[Alert]:
    """Report a missing backup, or a last backup that is older than ``backup_max_age``."""
    last_ns, configured = (
        leader.state.tables.recoveries.last_backup_ns(),
        leader.config.backup_max_age,
    )
    max_age_ms = BACKUP_MAX_AGE_MS if configured is None else configured
    age_ms = (leader.ports.clock.wall_ns() - last_ns) // 10**6
    if not last_ns and configured:
        yield Alert("BACKUP_OLD", WARNING, "the metadata has never been backed up", _CREATE)
    elif last_ns and 0 < max_age_ms < age_ms:
        cause = f"the last backup of the metadata is {age_ms / 3_600_000:,.1f} hours old"
        yield Alert("BACKUP_OLD", WARNING, cause, _CREATE)


def recovery_hold(leader: Leader) -> Iterator[Alert]:
    """Report a recovery that the administrator has not accepted yet."""
    recovery = leader.state.tables.recoveries.last
    if recovery is not None and recovery.is_held:
        yield Alert(
            RECOVERY_HOLD,
            WARNING,
            "garbage collection is held since the metadata was recovered, and has found"
            f" {leader.maintenance.held_chunks:,} chunks so far that belong to no file",
            "check the files with `tidefs fsck SOURCE --read`, then run `tidefs backup accept"
            " SOURCE`",
        )


def former_members(leader: Leader) -> Iterator[Alert]:
    """Report the members of a replaced group that have come back."""
    recovery = leader.state.tables.recoveries.last
    hosts = {member.server: member.host for member in (recovery.fenced if recovery else ())}
    own = (one for one in leader.config.own_address.addresses if one.startswith("tcp:"))
    address = next(own, "HOST:PORT").removeprefix("tcp:")
    for server, (is_stopped, met_s) in sorted(leader.driver.former_members.items()):
        host = f" on {hosts[server]}" if hosts.get(server) else ""
        name = f"metaserver {server_name(ServerId(server))}{host}, of a replaced group,"
        if not is_stopped:
            cause = f"{name} runs, with a release that cannot be stopped remotely"
            yield Alert("FORMER_MEMBER", WARNING, cause, "stop its process permanently")
        elif trio.current_time() - met_s < FORMER_MEMBER_SHOWN_S:
            remedy = (
                f"run `tidefs cluster rejoin DIR {address}` with the cluster directory on its"
                " machine, unless that is done. If it runs from a configuration file instead,"
                f" disable its service, and add {address} to `metaservers` of the chunkservers"
            )
            yield Alert("FORMER_MEMBER", NOTICE, f"{name} came back, and was fenced", remedy)
