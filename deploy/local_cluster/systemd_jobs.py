"""Installs and removes the systemd units of backups and mirrors.

A machine has one backup for each source, and one mirror for each target. The first unit of a kind
is ``KIND-tidefs.service``, and further units have a number: ``KIND-tidefs-2.service``. The command
line in a unit states its cluster, in the units of every release.
"""

import os
import re
import shlex
from itertools import count
from pathlib import Path
from typing import Literal, NamedTuple

from ...fs import local_paths
from ..terminal.exits import Exit, Failure
from .cluster_directory import os_failures
from .systemd_service import (
    BACKUP_TIMER_TEXT,
    MARKER,
    backup_unit_text,
    check_ours,
    mirror_unit_text,
    owner_of,
    remove_unit,
    run_arguments,
    write_unit,
)

Kind = Literal["backup", "mirror"]


class SystemdJob(NamedTuple):
    """A backup or a mirror. ``suffix``: empty for the first, else a hyphen and its number.
    ``arguments``: those of ``tidefs KIND run`` in the installed unit; empty without a unit."""

    kind: Kind
    suffix: str
    arguments: list[str]

    @property
    def service(self) -> str:
        return f"{self.kind}-tidefs{self.suffix}.service"

    @property
    def timer(self) -> str:
        return f"{self.kind}-tidefs{self.suffix}.timer"

    @property
    def cluster(self) -> str:
        """The source of a backup, or the target of a mirror."""
        position = 0 if self.kind == "backup" else 1
        return self.arguments[position] if position < len(self.arguments) else ""

    @property
    def command(self) -> str:
        return shlex.join(["tidefs", self.kind, "run", *self.arguments])

    def serves(self, cluster: str) -> bool:
        """Whether ``cluster`` is the same directory, or shares the address of a metaserver."""
        if cluster.startswith("/") or self.cluster.startswith("/"):
            return cluster == self.cluster
        return not set(cluster.split(",")).isdisjoint(self.cluster.split(","))


def install_backup_timer(
    directory: Path | None, source: str, arguments: list[str], unit_directory: Path
) -> list[str]:
    """Write the units of a daily file backup, and return the messages for the administrator.
    ``directory``: that of the source, if it has one. ``arguments``: those after the source."""
    job = _job_for("backup", source, unit_directory)
    service = unit_directory / job.service
    timer = unit_directory / job.timer
    # The runs of two clusters have the same tags, so each needs its own repository.
    environment = f"/etc/tidefs/backup{job.suffix}.env"
    check_ours(timer)
    write_unit(service, backup_unit_text(directory, source, arguments, environment))
    write_unit(timer, BACKUP_TIMER_TEXT)
    return [
        f"wrote {service} and {timer}",
        *_replaced(job, [source, *arguments]),
        *_others("backup", source, unit_directory),
        f"put the variables of the backup program into {environment}, with mode 600",
        f"start the timer:  systemctl daemon-reload && systemctl enable --now {job.timer}",
    ]


def remove_backup_timer(source: str, unit_directory: Path) -> list[str]:
    """Undo ``install_backup_timer``."""
    job = _job_for("backup", source, unit_directory)
    if not job.arguments:
        return _nothing_to_remove("backup", source, unit_directory)
    return remove_unit(job.timer, unit_directory) + remove_unit(job.service, unit_directory)


def install_mirror_service(
    directory: Path | None, arguments: list[str], unit_directory: Path
) -> list[str]:
    """Write the unit of a mirror, and return the messages for the administrator. ``directory``:
    that of the target, if it has one."""
    source, target, *options = arguments
    job = _job_for("mirror", target, unit_directory)
    path = unit_directory / job.service
    user = owner_of(directory)[0] if directory else "root"
    write_unit(path, mirror_unit_text(directory, user, source, target, options))
    # `enable --now` does not restart a service that runs (systemctl(1)).
    restart = f" && systemctl restart {job.service}" if job.arguments else ""
    return [
        f"wrote {path}; the mirror will run as user {user}, who needs access to both clusters",
        *_replaced(job, arguments),
        *_others("mirror", target, unit_directory),
        f"start it:  systemctl daemon-reload && systemctl enable --now {job.service}{restart}",
    ]


def remove_mirror_service(target: str | None, unit_directory: Path) -> list[str]:
    """Undo ``install_mirror_service``. ``target`` None: that of the only mirror."""
    jobs = _installed("mirror", unit_directory)
    if target is not None:
        job = _job_for("mirror", target, unit_directory)
        if not job.arguments:
            return _nothing_to_remove("mirror", target, unit_directory)
    elif len(jobs) > 1:
        choices = "".join(f"\n  -- {shlex.join(job.arguments[:2])}" for job in jobs)
        raise Failure(
            Exit.USAGE, f"{unit_directory} has {len(jobs)} mirrors: add one of these:{choices}"
        )
    else:
        job = jobs[0] if jobs else SystemdJob("mirror", "", [])
    return remove_unit(job.service, unit_directory)


def _installed(kind: Kind, unit_directory: Path) -> list[SystemdJob]:
    marker = MARKER.replace("--systemd", f"--{kind}")
    jobs = []
    with os_failures(unit_directory):
        for path in sorted(unit_directory.glob(f"{kind}-tidefs*.service")):
            name = re.fullmatch(rf"{kind}-tidefs(-\d+|)\.service", path.name)
            if name and not local_paths.is_symlink(path):
                text = os.fsdecode(path.read_bytes())
                if text.startswith(marker):
                    jobs.append(SystemdJob(kind, name[1], run_arguments(text)))
    return jobs


def _job_for(kind: Kind, cluster: str, unit_directory: Path) -> SystemdJob:
    """The installed job of a cluster, or else a job with the first free name."""
    jobs = _installed(kind, unit_directory)
    for job in jobs:
        if job.serves(cluster):
            return job
    taken = {job.suffix for job in jobs}
    suffixes = (f"-{number}" if number > 1 else "" for number in count(1))
    return SystemdJob(kind, next(suffix for suffix in suffixes if suffix not in taken), [])


def _replaced(job: SystemdJob, arguments: list[str]) -> list[str]:
    is_changed = job.arguments and job.arguments != arguments
    return [f"this replaces the command:  {job.command}"] if is_changed else []


def _others(kind: Kind, cluster: str, unit_directory: Path) -> list[str]:
    """Name the other units: one of them may give the same cluster in another way."""
    return [
        f"{job.service} is unchanged, and runs:  {job.command}"
        for job in _installed(kind, unit_directory)
        if not job.serves(cluster)
    ]


def _nothing_to_remove(kind: Kind, cluster: str, unit_directory: Path) -> list[str]:
    return [
        f"{unit_directory} has no {kind} for {cluster}: nothing to remove",
        *_others(kind, cluster, unit_directory),
    ]
