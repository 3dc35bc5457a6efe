"""The texts and files of systemd units, and the units for a cluster directory and for suspend.

Nothing here runs systemctl(1), so that nothing starts or stops unexpectedly.
"""

import grp
import hashlib
import os
import pwd
import re
import shlex
import sys
from collections.abc import Iterable
from pathlib import Path

from ...fs import local_paths
from ..terminal.exits import Exit, Failure
from .cluster import Cluster, open_cluster, resolved
from .cluster_directory import CLUSTER_FILE, os_failures, write_safely
from .data_directories import disks_of
from .processes import command_line

MARKER = "# Written by `tidefs install-helpers --systemd`. For changes use `systemctl edit`."
ESCAPED_NAME_MAX = 200
"""A unit name has at most 255 characters (systemd.unit(5)), and the name of its drop-in directory
has two more."""
HASH_DIGITS = 16

_TEMPLATE = """\
{marker}
[Unit]
Description=TideFS servers in {description} (supervised)
Wants=network-online.target
After=network-online.target
RequiresMountsFor={mounted}
# Disks with nofail or _netdev can be mounted late. A failed disk must not prevent the start.
After={disk_mounts}
StartLimitIntervalSec=0

[Service]
Type=notify
User={user}
Group={group}
ExecStart={command}
Restart=on-failure
RestartSec=5s
WatchdogSec=2min
TimeoutStartSec=infinity
TimeoutStopSec=3min
# The supervisor stops its servers itself. If it is killed, they run on and are adopted.
KillMode=process
# One server that runs out of memory must not stop the others.
OOMPolicy=continue
SyslogIdentifier=tidefs

[Install]
WantedBy=multi-user.target
"""


SLEEP_UNIT = "tidefs-sleep.service"
SLEEP_MARKER = MARKER.replace("--systemd", "--sleep")
_SLEEP_TEMPLATE = """\
{marker}
[Unit]
Description=Pause the users of TideFS mounts during sleep
DefaultDependencies=no
Before=sleep.target
StopWhenUnneeded=yes

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart={python} -P -m tidefs.deploy.machine_sleep pause
ExecStopPost={python} -P -m tidefs.deploy.machine_sleep resume
TimeoutStartSec=3min

[Install]
WantedBy=sleep.target
"""


BACKUP_MARKER = MARKER.replace("--systemd", "--backup")
BACKUP_TIMER_TEXT = f"""\
{BACKUP_MARKER}
[Unit]
Description=Daily file backup of TideFS

[Timer]
OnCalendar=daily
RandomizedDelaySec=1h
Persistent=true

[Install]
WantedBy=timers.target
"""


def backup_unit_text(
    directory: Path | None, source: str, arguments: list[str], environment: str
) -> str:
    """The service that runs `tidefs backup run`, after the servers in ``directory``, if any."""
    return f"""\
{BACKUP_MARKER}
[Unit]
Description=File backup of TideFS at {_escaped(source)}
Wants=network-online.target
After=network-online.target {unit_name(directory) if directory else ""}

[Service]
Type=oneshot
# Also sets HOME, where backup programs have their caches.
User=root
EnvironmentFile=-{environment}
ExecStart={_exec_start("backup", "run", source, *arguments)}
# A oneshot service has no default limit, and the timer starts no run while one is active
# (systemd.service(5), systemd.timer(5)).
TimeoutStartSec=22h
# The command stops the backup program and the mount itself.
KillMode=mixed
SyslogIdentifier=tidefs-backup
"""


MIRROR_MARKER = MARKER.replace("--systemd", "--mirror")


def mirror_unit_text(
    directory: Path | None, user: str, source: str, target: str, options: list[str]
) -> str:
    """The service that runs `tidefs mirror run`, after the servers in ``directory``, if any."""
    return f"""\
{MIRROR_MARKER}
[Unit]
Description=Mirror of TideFS into {_escaped(target)}
Wants=network-online.target
After=network-online.target {unit_name(directory) if directory else ""}
StartLimitIntervalSec=0

[Service]
# Also sets HOME, where the identity for the source is stored.
User={user}
ExecStart={_exec_start("mirror", "run", source, target, *options)}
Restart=on-failure
RestartSec=1min
SuccessExitStatus={Exit.INTERRUPTED.value}
RestartPreventExitStatus={Exit.USAGE.value}
SyslogIdentifier=tidefs-mirror

[Install]
WantedBy=multi-user.target
"""


def _exec_start(*arguments: str) -> str:
    # systemd expands variables in the arguments, but not in the program (systemd.service(5)).
    python, *words = command_line(*arguments)
    return " ".join(map(_quoted, (python, *(word.replace("$", "$$") for word in words))))


def run_arguments(unit: str) -> list[str]:
    """The inverse of ``_exec_start``: the arguments after ``run`` in the text of a backup's or a
    mirror's service. Empty if an edit has removed them."""
    found = re.search(r"^ExecStart=.*? (?:backup|mirror) run (.*)", unit, re.MULTILINE)
    words = re.findall(r'"[^"]*"|\S+', found[1]) if found else []
    return [_unescaped(word.strip('"')).replace("$$", "$") for word in words]


def sleep_unit_text() -> str:
    """A unit that runs around each suspend or hibernation (systemd.special(7), sleep.target)."""
    return _SLEEP_TEMPLATE.format(marker=SLEEP_MARKER, python=_quoted(sys.executable))


def unit_name(directory: Path) -> str:
    """``tidefs-`` and the absolute path, escaped as by ``systemd-escape --path`` (systemd.unit(5),
    "String Escaping for Inclusion in Unit Names"). A hash replaces the end of a long name."""
    name = _path_in_name(directory)
    if len(name) > ESCAPED_NAME_MAX:
        digest = hashlib.sha256(os.fsencode(directory).strip(b"/")).hexdigest()[:HASH_DIGITS]
        name = f"{name[: ESCAPED_NAME_MAX - HASH_DIGITS - 1]}-{digest}"
    return f"tidefs-{name}.service"


def _path_in_name(directory: Path) -> str:
    path = os.fsencode(directory).strip(b"/")
    escaped = re.sub(rb"^\.|[^A-Za-z0-9:_./]", lambda found: b"\\x%02x" % found[0][0], path)
    return escaped.decode().replace("/", "-") or "-"


def _mount_units(disks: Iterable[str]) -> list[str]:
    """The units of all mounts that could contain these directories (systemd.mount(5)). An order
    after a unit that does not exist has no effect. WantsMountsFor= would need systemd 256."""
    paths = {Path(spelling) for disk in disks for spelling in (disk, os.path.realpath(disk))}
    names = {_path_in_name(point) for path in paths for point in (path, *path.parents)}
    return [f"{name}.mount" for name in sorted(names) if len(name) <= ESCAPED_NAME_MAX]


def unit_text(directory: Path, disks: Iterable[str], user: str, group: str) -> str:
    """The unit that runs `tidefs up --foreground`, after the mounts of the servers' ``disks``."""
    # Only command lines take C-style escapes. An ancestor stands in for a path that needs them.
    mounted = next(
        ancestor for ancestor in (directory, *directory.parents) if _is_plain(str(ancestor))
    )
    return _TEMPLATE.format(
        marker=MARKER,
        description=_escaped(str(directory)),
        mounted=_quoted(str(mounted)),
        disk_mounts=" ".join(_mount_units(disks)),
        user=user,
        group=group,
        command=_exec_start("up", "--foreground", "--no-create", str(directory)),
    )


def can_execute(program: str) -> bool:
    """Whether systemd accepts this path of a program. Version 252 refuses quotes, backslashes and
    control characters ("Executable name contains special characters")."""
    return _is_plain(program) and "'" not in program


def _is_plain(text: str) -> bool:
    return text.isprintable() and not {'"', "\\"} & set(text)


def _quoted(word: str) -> str:
    """One word of a setting (systemd.syntax(7), "Quoting")."""
    return word if re.fullmatch(r"[\w./-]+", word, re.ASCII) else f'"{_escaped(word)}"'


def _escaped(text: str) -> str:
    """With C-style escapes, and without specifiers (systemd.unit(5), "Specifiers")."""
    return "".join(
        character
        if _is_plain(character)
        else "".join(f"\\x{byte:02x}" for byte in os.fsencode(character))
        for character in text.replace("%", "%%")
    )


def _unescaped(text: str) -> str:
    escaped = os.fsencode(text.replace("%%", "%"))
    return os.fsdecode(
        re.sub(rb"\\x([0-9a-f]{2})", lambda match: bytes([int(match[1], 16)]), escaped)
    )


UNIT_DIRECTORY = Path("/etc/systemd/system")
_MARKERS = MARKER.encode(), SLEEP_MARKER.encode(), BACKUP_MARKER.encode(), MIRROR_MARKER.encode()


def service_text(cluster: Cluster) -> str:
    """The unit for a cluster directory, with its present disks and owner."""
    members = map(cluster.member_directory, cluster.file.members)
    disks = [disk for member in members for disk in disks_of(member)]
    return unit_text(cluster.directory, disks, *owner_of(cluster.directory))


def install_service(directory: Path, unit_directory: Path) -> list[str]:
    """Write the unit file, and return the messages for the administrator."""
    cluster = open_cluster(directory)
    path = unit_directory / unit_name(cluster.directory)
    user, _ = owner_of(cluster.directory)
    write_unit(path, service_text(cluster))
    return [
        f"wrote {path}; the servers will run as user {user}",
        "start it now and at each boot:"
        f"  systemctl daemon-reload && systemctl enable --now {shlex.quote(path.name)}",
        "repeat this command after you add a disk, so that the service waits for its mount",
    ]


def install_sleep_service(unit_directory: Path) -> list[str]:
    """Like ``install_service``, for the unit that runs around a suspend."""
    write_unit(unit_directory / SLEEP_UNIT, sleep_unit_text())
    return [f"wrote {unit_directory / SLEEP_UNIT}", f"enable it:  systemctl enable {SLEEP_UNIT}"]


def check_writable(path: Path) -> None:
    """Raise Failure unless root could write a working unit of TideFS at this path."""
    check_ours(path)
    if not can_execute(sys.executable):
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"systemd cannot run {sys.executable!r}: install TideFS in a path without quotes,"
            " backslashes and control characters",
        )


def write_unit(path: Path, text: str) -> None:
    """Create or replace a unit of TideFS."""
    check_writable(path)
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
    return remove_unit(unit_name(resolved(directory)), unit_directory)


def remove_sleep_service(unit_directory: Path) -> list[str]:
    """Undo ``install_sleep_service``."""
    return remove_unit(SLEEP_UNIT, unit_directory)


def remove_unit(name: str, unit_directory: Path) -> list[str]:
    """Remove a unit of TideFS and the links that enable it, and return the messages."""
    path = unit_directory / name
    if not check_ours(path):
        return [f"{path} does not exist: nothing to remove"]
    with os_failures(unit_directory):
        links = [wants / path.name for wants in sorted(unit_directory.glob("*.wants"))]
        removed = [*filter(local_paths.is_symlink, links), path]
        for entry in removed:
            entry.unlink()
    return [
        *(f"removed {entry}" for entry in removed),
        f"if it runs, stop it:  systemctl stop {shlex.quote(path.name)}; systemctl daemon-reload",
    ]


def check_ours(path: Path) -> bool:
    """Whether the unit exists. Failure(BUSY) if it is masked or was not written by TideFS."""
    with os_failures(path.parent):
        if not local_paths.is_symlink(path) and not local_paths.exists(path):
            return False
        if local_paths.is_symlink(path) or not path.read_bytes().startswith(_MARKERS):
            raise Failure(Exit.BUSY, f"{path} was not created by TideFS: move it away")
    return True


def owner_of(directory: Path) -> tuple[str, str]:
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
