"""``tidefs install-helpers``: links in /sbin for mount(8) and umount(8), or a systemd service."""

import sysconfig
from pathlib import Path

import click
from click.core import ParameterSource

from ....fs import local_paths
from ...admin.leader.target import Target, source_without_cluster
from ...admin.recovery.backup_program import NO_PART, names_part, resolved
from ...admin.recovery.file_backup import check_exclusions
from ...local_cluster.cluster_directory import os_failures
from ...local_cluster.systemd_jobs import (
    install_backup_timer,
    install_mirror_service,
    remove_backup_timer,
    remove_mirror_service,
)
from ...local_cluster.systemd_service import (
    UNIT_DIRECTORY,
    install_service,
    install_sleep_service,
    remove_service,
    remove_sleep_service,
)
from ...terminal.exits import Exit, Failure
from .mirror import service_arguments, service_target

MOUNT = "mount.tidefs"
UMOUNT = "umount.tidefs"

LINKS = {
    "mount.tidefs": MOUNT,
    "mount.fuse.tidefs": MOUNT,
    "umount.tidefs": UMOUNT,
    "umount.fuse.tidefs": UMOUNT,
}
"""The target program of each link. The kernel reports the mount type as fuse.tidefs, and umount(8)
derives the helper name from that type."""


@click.command(name="install-helpers")
@click.option(
    "--directory",
    "--folder",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("/sbin"),
    show_default=True,
    help="The directory in which to create the links; mount(8) must search it for helpers.",
)
@click.option(
    "--systemd",
    "cluster",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Instead of the links, write a systemd service that supervises the servers in the cluster"
    " directory DIR.",
)
@click.option(
    "--sleep",
    is_flag=True,
    help="Instead of the links, write a systemd service that lets the machine suspend while"
    " programs use a mount.",
)
@click.option(
    "--backup",
    "source",
    metavar="SOURCE",
    help="Instead of the links, write a systemd timer that runs `tidefs backup run SOURCE --"
    " COMMAND` every day.",
)
@click.option(
    "--exclude",
    "excluded",
    metavar="VOLUME",
    multiple=True,
    help="With --backup: omit this volume or referral from the backup. Can be repeated.",
)
@click.option(
    "--mirror",
    is_flag=True,
    help="Instead of the links, write a systemd service that runs `tidefs mirror run` with the"
    " arguments after --, which must include --every.",
)
@click.argument("command", metavar="[-- COMMAND...]", nargs=-1)
@click.option(
    "--unit-directory",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help=f"The directory for the unit file of a service (default: {UNIT_DIRECTORY}).",
)
@click.option("--undo", is_flag=True, help="Remove the links, or the service.")
@click.pass_context
def install_helpers(
    context: click.Context,
    directory: Path,
    cluster: Path | None,
    sleep: bool,
    source: str | None,
    excluded: tuple[str, ...],
    mirror: bool,
    command: tuple[str, ...],
    unit_directory: Path | None,
    undo: bool,
) -> None:
    """Install the helpers for mount(8), umount(8) and /etc/fstab, or a systemd service.

    The command creates symbolic links in /sbin to the helper programs of TideFS, and needs root.
    Afterwards `mount -t tidefs SOURCE MOUNTPOINT` works, and `umount MOUNTPOINT` waits until all
    writes have reached the servers. Files of other programs are never changed.

    COMMAND is the backup program of --backup, with its arguments, or the arguments of --mirror.
    Each SOURCE of a backup, and each TARGET of a mirror, has its own unit, which a repeated command
    updates. If there are several mirrors, --undo needs `-- SOURCE TARGET`.
    """
    if mirror and source is not None:
        raise click.UsageError("give --mirror and --backup in separate commands")
    if (command and source is None and not mirror) or (
        source is not None and not (command or undo)
    ):
        raise click.UsageError("give --backup SOURCE and -- COMMAND together")
    if excluded and source is None:
        raise click.UsageError("--exclude needs --backup; for a mirror, give it after --")
    if cluster is None and not (sleep or mirror) and source is None:
        if unit_directory is not None:
            raise click.UsageError(
                "--unit-directory needs --systemd DIR, --sleep, --mirror or --backup SOURCE"
            )
        _change_links(directory, undo=undo)
        return
    if context.get_parameter_source("directory") is not ParameterSource.DEFAULT:
        raise click.UsageError("--directory is for the links; with --systemd use --unit-directory")
    units = unit_directory or UNIT_DIRECTORY
    if cluster is not None:
        click.echo("\n".join((remove_service if undo else install_service)(cluster, units)))
    if sleep:
        click.echo("\n".join((remove_sleep_service if undo else install_sleep_service)(units)))
    if mirror:
        lines = (
            remove_mirror_service(service_target(command) if command else None, units)
            if undo
            else install_mirror_service(*service_arguments(command), units)
        )
        click.echo("\n".join(lines))
    if source is not None and undo:
        click.echo("\n".join(remove_backup_timer(source_without_cluster(source), units)))
    elif source is not None:
        click.echo("\n".join(_install_backup(source, excluded, command, units)))


def _install_backup(
    source: str, excluded: tuple[str, ...], command: tuple[str, ...], units: Path
) -> list[str]:
    check_exclusions(excluded)
    arguments = [*(f"--exclude={name}" for name in excluded), "--", *resolved(command)]
    if not names_part(command):
        raise Failure(Exit.USAGE, NO_PART)
    target = Target(source)
    local = None if target.cluster is None else target.cluster.directory
    return install_backup_timer(local, target.source, arguments, units)


def _change_links(directory: Path, *, undo: bool) -> None:
    programs = Path(sysconfig.get_path("scripts"))
    for name, program in LINKS.items():
        _check_ours(directory / name, program)
        if not undo and not local_paths.exists(programs / program):
            raise Failure(
                Exit.MISSING_PREREQUISITE,
                f"{programs / program} is missing: reinstall this version of TideFS",
            )
    for name, program in LINKS.items():
        with os_failures(directory):
            if undo:
                _remove(directory / name)
            else:
                _link(directory / name, programs / program)


def _check_ours(link: Path, program: str) -> None:
    """Failure(BUSY) if the path exists and is not a link to a TideFS helper."""
    with os_failures(link.parent):
        exists = local_paths.is_symlink(link) or local_paths.exists(link)
        if exists and not (local_paths.is_symlink(link) and link.readlink().name == program):
            raise Failure(Exit.BUSY, f"{link} was not created by TideFS: move it away")


def _link(link: Path, program: Path) -> None:
    if local_paths.is_symlink(link):
        if link.readlink() == program:
            click.echo(f"{link} already exists")
            return
        link.unlink()
    link.symlink_to(program)
    click.echo(f"{link} -> {program}")


def _remove(link: Path) -> None:
    if local_paths.is_symlink(link):
        link.unlink()
        click.echo(f"removed {link}")
