"""Installs and removes the systemd units for a cluster directory, suspend and backups.

Running systemctl(1) is left to the administrator, so that nothing starts or stops unexpectedly.
"""

import grp
import pwd
import shlex
import sys
from pathlib import Path

from ..exits import Exit, Failure
from .cluster import open_cluster, resolved
from .cluster_directory import CLUSTER_FILE, os_failures, write_safely
from .systemd_unit import (
    BACKUP_ENVIRONMENT,
    BACKUP_MARKER,
    BACKUP_SERVICE,
    BACKUP_TIMER,
    BACKUP_TIMER_TEXT,
    MARKER,
    SLEEP_MARKER,
    SLEEP_UNIT,
    backup_unit_text,
    can_execute,
    sleep_unit_text,
    unit_name,
    unit_text,
)

UNIT_DIRECTORY = Path("/etc/systemd/system")
_MARKERS = MARKER.encode(), SLEEP_MARKER.encode(), BACKUP_MARKER.encode()


def install_service(directory: Path, unit_directory: Path) -> list[str]:
    """Write the unit file, and return the messages for the administrator."""
    directory = open_cluster(directory).directory
    path = unit_directory / unit_name(directory)
    user, group = _owner(directory)
    _write_unit(path, unit_text(directory, user, group))
    return [
        f"wrote {path}; the servers will run as user {user}",
        "start it now and at each boot:"
        f"  systemctl daemon-reload && systemctl enable --now {shlex.quote(path.name)}",
    ]


def install_sleep_service(unit_directory: Path) -> list[str]:
    """Like ``install_service``, for the unit that runs around a suspend."""
    _write_unit(unit_directory / SLEEP_UNIT, sleep_unit_text())
    return [f"wrote {unit_directory / SLEEP_UNIT}", f"enable it:  systemctl enable {SLEEP_UNIT}"]


def install_backup_timer(
    directory: Path | None, source: str, command: list[str], unit_directory: Path
) -> list[str]:
    """Like ``install_service``, for a daily file backup."""
    service, timer = unit_directory / BACKUP_SERVICE, unit_directory / BACKUP_TIMER
    _check_ours(timer)
    _write_unit(service, backup_unit_text(directory, source, command))
    _write_unit(timer, BACKUP_TIMER_TEXT)
    return [
        f"wrote {service} and {timer}",
        f"put the variables of the backup program into {BACKUP_ENVIRONMENT}, with mode 600",
        f"start the timer:  systemctl daemon-reload && systemctl enable --now {BACKUP_TIMER}",
    ]


def remove_backup_timer(unit_directory: Path) -> list[str]:
    """Undo ``install_backup_timer``."""
    return _remove_unit(BACKUP_TIMER, unit_directory) + _remove_unit(BACKUP_SERVICE, unit_directory)


def _write_unit(path: Path, text: str) -> None:
    _check_ours(path)
    if not can_execute(sys.executable):
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"systemd cannot run {sys.executable!r}: install TideFS in a path without quotes,"
            " backslashes and control characters",
        )
    try:
        write_safely(path, text)
    except Failure as failure:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"{path} cannot be written ({failure.message}): run this command as root, or give"
            " another --unit-directory",
        ) from None


def remove_service(directory: Path, unit_directory: Path) -> list[str]:
    """Remove the unit and the links that enable it, even if the cluster has been deleted."""
    return _remove_unit(unit_name(resolved(directory)), unit_directory)


def remove_sleep_service(unit_directory: Path) -> list[str]:
    """Undo ``install_sleep_service``."""
    return _remove_unit(SLEEP_UNIT, unit_directory)


def _remove_unit(name: str, unit_directory: Path) -> list[str]:
    path = unit_directory / name
    if not _check_ours(path):
        return [f"{path} does not exist: nothing to remove"]
    with os_failures(unit_directory):
        links = [one / path.name for one in sorted(unit_directory.glob("*.wants"))]
        removed = [*filter(Path.is_symlink, links), path]
        for one in removed:
            one.unlink()
    return [
        *(f"removed {one}" for one in removed),
        f"if it runs, stop it:  systemctl stop {shlex.quote(path.name)}; systemctl daemon-reload",
    ]


def _check_ours(path: Path) -> bool:
    """Whether the unit exists. Failure(BUSY) if it is masked or was not written by TideFS."""
    with os_failures(path.parent):
        if not path.is_symlink() and not path.exists():
            return False
        if path.is_symlink() or not path.read_bytes().startswith(_MARKERS):
            raise Failure(Exit.BUSY, f"{path} was not created by TideFS: move it away")
    return True


def _owner(directory: Path) -> tuple[str, str]:
    """The user and the group that have created the cluster, and so own its files."""
    with os_failures(directory):
        found = (directory / CLUSTER_FILE).stat()
        uid = directory.stat().st_uid
    # An editor under sudo may have given cluster.toml to root. Root must not run the configuration
    # of a directory that another user can change.
    uid = uid or found.st_uid
    try:
        account = pwd.getpwuid(uid)
    except KeyError:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"{directory} belongs to user {uid}, who has no account: create one with"
            f" `useradd --system --uid {uid} NAME`",
        ) from None
    gid = found.st_gid if found.st_uid == uid else account.pw_gid
    try:
        return account.pw_name, grp.getgrgid(gid).gr_name
    except KeyError:
        return account.pw_name, str(gid)
