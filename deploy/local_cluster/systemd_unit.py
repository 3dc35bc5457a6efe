"""The names and texts of the systemd units for a cluster directory, suspend and backups."""

import hashlib
import os
import re
import sys
from pathlib import Path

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


BACKUP_SERVICE, BACKUP_TIMER = "backup-tidefs.service", "backup-tidefs.timer"
BACKUP_MARKER = MARKER.replace("--systemd", "--backup")
BACKUP_ENVIRONMENT = "/etc/tidefs/backup.env"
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


def backup_unit_text(directory: Path | None, source: str, command: list[str]) -> str:
    """The service that runs `tidefs backup run`, after the servers in ``directory``, if any."""
    return f"""\
{BACKUP_MARKER}
[Unit]
Description=File backup of TideFS
Wants=network-online.target
After=network-online.target {unit_name(directory) if directory else ""}

[Service]
Type=oneshot
# Also sets HOME, where backup programs have their caches.
User=root
EnvironmentFile=-{BACKUP_ENVIRONMENT}
ExecStart={_exec_start("backup", "run", source, "--", *command)}
# The command stops the backup program and the mount itself.
KillMode=mixed
SyslogIdentifier=tidefs-backup
"""


def _exec_start(*arguments: str) -> str:
    # systemd expands variables in the arguments, but not in the program (systemd.service(5)).
    python, *words = command_line(*arguments)
    return " ".join(map(_quoted, (python, *(word.replace("$", "$$") for word in words))))


def sleep_unit_text() -> str:
    """A unit that runs around each suspend or hibernation (systemd.special(7), sleep.target)."""
    return _SLEEP_TEMPLATE.format(marker=SLEEP_MARKER, python=_quoted(sys.executable))


def unit_name(directory: Path) -> str:
    """``tidefs-`` and the absolute path, escaped as by ``systemd-escape --path`` (systemd.unit(5),
    "String Escaping for Inclusion in Unit Names"). A hash replaces the end of a long name."""
    path = os.fsencode(directory).strip(b"/")
    escaped = re.sub(rb"^\.|[^A-Za-z0-9:_./]", lambda found: b"\\x%02x" % found[0][0], path)
    name = escaped.decode().replace("/", "-") or "-"
    if len(name) > ESCAPED_NAME_MAX:
        digest = hashlib.sha256(path).hexdigest()[:HASH_DIGITS]
        name = f"{name[: ESCAPED_NAME_MAX - HASH_DIGITS - 1]}-{digest}"
    return f"tidefs-{name}.service"


def unit_text(directory: Path, user: str, group: str) -> str:
    """The unit that runs `tidefs up --foreground`."""
    # Only command lines take C-style escapes. An ancestor stands in for a path that needs them.
    mounted = next(one for one in (directory, *directory.parents) if _is_plain(str(one)))
    return _TEMPLATE.format(
        marker=MARKER,
        description=_escaped(str(directory)),
        mounted=_quoted(str(mounted)),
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
        one if _is_plain(one) else "".join(f"\\x{byte:02x}" for byte in os.fsencode(one))
        for one in text.replace("%", "%%")
    )
