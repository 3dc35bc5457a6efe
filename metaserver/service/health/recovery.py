"""The health checks of backups and of recoveries."""

from collections.abc import Iterator

import trio

from ....fs.attributes import BACKUP_XATTR, RESTORE_XATTR
from ....fs.ids import ROOT, ServerId, server_name
from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.recovery import RECOVERY_HOLD
from ..leader import Leader

BACKUP_MAX_AGE_MS = 7 * 86_400_000
"""The default of ``backup_max_age``, which applies once the cluster has had a backup."""
FORMER_MEMBER_SHOWN_S = 600.0
"""How long a former member is reported after it has stopped. The status on its own machine reports
it until it rejoins."""
_CREATE = "run `tidefs backup create SOURCE FILE`, and keep the file on another machine"
_RUN = "run `tidefs backup run SOURCE -- COMMAND`, or read the log of the service that runs it"
_TIME_DIGITS_MAX = 20


def backup_old(leader: Leader) -> Iterator[Alert]:
    """Report a backup of the metadata, or of the files, that is missing or too old, and an
    unfinished restore."""
    tables, config = leader.state.tables, leader.config
    if cause := _overdue(
        leader, "metadata", tables.recoveries.last_backup_ns(), config.backup_max_age
    ):
        yield Alert("BACKUP_OLD", WARNING, cause, _CREATE)
    value = tables.xattrs.get(ROOT, BACKUP_XATTR) or b""
    last_ns = int(value) if value.isdigit() and len(value) <= _TIME_DIGITS_MAX else 0
    if cause := _overdue(leader, "file data", last_ns, config.file_backup_max_age):
        yield Alert("FILE_BACKUP_OLD", WARNING, cause, _RUN)
    if tables.xattrs.get(ROOT, RESTORE_XATTR) is not None:
        remedy = "wait for `tidefs backup restore-files`, or repeat it"
        yield Alert("RESTORE_UNFINISHED", WARNING, "files are still to be restored", remedy)


def _overdue(leader: Leader, what: str, last_ns: int, configured_ms: int | None) -> str:
    max_age_ms = BACKUP_MAX_AGE_MS if configured_ms is None else configured_ms
    age_ms = (leader.ports.clock.wall_ns() - last_ns) // 10**6
    if not last_ns and configured_ms:
        return f"the {what} has never been backed up"
    if last_ns and 0 < max_age_ms < age_ms:
        return f"the last backup of the {what} is {age_ms / 3_600_000:,.1f} hours old"
    return ""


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
