"""``tidefs quota``: limits for users and groups in a volume."""

from pathlib import Path

import click

from ....fs.errors import TideError
from ....fs.process.quantities import format_size
from ...admin import quotas
from ...admin.leader.sources import HELP
from ...admin.leader.target import Target, foreign_mount_at, tidefs_mount_at
from ...admin.mounts.call import is_in_tidefs, mount_of
from ...admin.mounts.members import member_at
from ...admin.mounts.questions import names_at, own_quotas
from ...admin.results import Quota
from ...api.admin.commands import with_session
from ...terminal.console import table
from ...terminal.exits import Exit, Failure
from .common import as_json_fields, json_option, print_json, print_lines, source_argument
from .volume import NONE, bytes_or_none, number_or_none

HEADING = ["KIND", "NAME", "ID", "USED", "QUOTA", "FILES", "OF"]
_BY_DEFAULT = " (default)"


@click.group(
    "quota",
    help="Limit the bytes and files of users and groups in a volume.\n\nVOLUME is a name from"
    " `tidefs volume list`; files outside the volumes that you created are in the volume `root`."
    f" `tidefs volume quota` limits a whole volume.\n\nSOURCE is {HELP}. The cluster must be"
    " running.",
)
def quota() -> None:
    """The command group. Its help text is in the decorator."""


@quota.command("set", short_help="Set a quota: tidefs quota set DIR home --user ann --bytes 10GiB")
@source_argument
@click.argument("volume", metavar="VOLUME")
@click.option(
    "--user",
    metavar="USER",
    help="The user to limit: a name in the cluster or on this machine, or a numeric id.",
)
@click.option(
    "--group",
    metavar="GROUP",
    help="The group to limit: a name in the cluster or on this machine, or a numeric id.",
)
@click.option(
    "--default",
    "is_default",
    is_flag=True,
    help="Limit each user other than root. A user's own limit overrides this one.",
)
@click.option(
    "--bytes",
    "bytes_max",
    metavar="SIZE",
    callback=bytes_or_none,
    help="The maximum data in the files of the user or group, such as 10GiB, counting one"
    f" replica; {NONE} removes the limit.",
)
@click.option(
    "--files",
    "inodes_max",
    metavar="N",
    callback=number_or_none,
    help=f"The maximum number of files and directories of the user or group; {NONE} removes the"
    " limit.",
)
def set_(
    source: str,
    volume: str,
    user: str | None,
    group: str | None,
    is_default: bool,
    bytes_max: int | None,
    inodes_max: int | None,
) -> None:
    """Set or remove the quota of a user or a group in a volume.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). VOLUME is
    a name from `tidefs volume list`. Give --user, --group or --default, and at least one limit; an
    omitted limit is unchanged.

    A limit below the current usage deletes nothing, but prevents further growth.
    """
    if [user is not None, group is not None, is_default].count(True) != 1:
        raise Failure(Exit.USAGE, "give either --user or --group, or --default")
    if bytes_max is None and inodes_max is None:
        raise Failure(Exit.USAGE, "nothing to change: give --bytes or --files")
    changed = with_session(
        Target(source),
        lambda admin: admin.set_quota(
            volume,
            user=user,
            group=group,
            default=is_default,
            bytes_max=bytes_max,
            inodes_max=inodes_max,
        ),
    )
    click.echo(_sentence(changed, volume))


@quota.command("list", short_help="List your quotas at a path, or all quotas of a volume")
@click.argument("source", metavar="PATH|SOURCE")
@click.argument("volume", metavar="[VOLUME]", required=False)
@json_option
def list_(source: str, volume: str | None, as_json: bool) -> None:
    """List the usage and quota of each user and group that has files or a quota in a volume.

    PATH is a file or directory in a mount, and stands for its volume. SOURCE is the cluster
    directory, a mount point, or metaserver addresses (host:port, comma-separated); it needs VOLUME,
    a name from `tidefs volume list`.

    Through a mount, a user without unlimited access gets only what limits that user: the own quota,
    those of the user's groups, and that of the volume at PATH.
    """
    volume, found = _listed(source, volume)
    if as_json:
        listed = {"volume": volume, "quotas": [as_json_fields(report) for report in found]}
        print_json(listed)
    else:
        print_lines(table([HEADING, *(_row(report, volume) for report in found)]))


def _listed(source: str, volume: str | None) -> tuple[str, list[Quota]]:
    """The name of the volume, and the quotas in it that this user may see."""
    path = Path(source)
    if volume is not None and tidefs_mount_at(source) is None:
        return volume, _all(source, volume)
    if not is_in_tidefs(path):
        raise Failure(Exit.USAGE, f"{source} is not in a TideFS mount: give VOLUME after it")
    point = mount_of(source)[0]
    is_in_member = volume is None and member_at(path) is not None
    if foreign_mount_at(point) is None and not is_in_member:
        try:
            name = volume or own_quotas(path).volume
            return name, _all(point, name)
        except TideError as error:
            if not error.data.lacks_access:
                raise
    own = own_quotas(path, volume or "")
    names = names_at(path)
    return own.volume, [quotas.report(quota, names) for quota in own.quotas]


def _all(source: str, volume: str) -> list[Quota]:
    return with_session(Target(source), lambda admin: admin.list_quotas(volume))


def _sentence(report: Quota, volume: str) -> str:
    if report.kind == "default":
        amounts = [format_size(report.bytes_max)] if report.bytes_max else []
        amounts += [f"{report.inodes_max:,} files"] if report.inodes_max else []
        if not amounts:
            return f"volume {volume} has no default quota"
        return f"the default quota of each user in volume {volume} is {' and '.join(amounts)}"
    who = f"{report.kind} {report.name or report.id} in volume {volume}"
    limits = [f"{format_size(report.stored_bytes)} of {format_size(report.bytes_max)}"]
    limits = limits if report.bytes_max else []
    if report.inodes_max:
        limits.append(f"{report.inodes:,} of {report.inodes_max:,} files")
    if not limits:
        return f"{who} has no quota"
    is_over = 0 < report.bytes_max < report.stored_bytes or 0 < report.inodes_max < report.inodes
    warning = ": the usage exceeds the quota, and cannot grow" if is_over else ""
    return f"{who} uses {' and '.join(limits)}{warning}"


def _row(report: Quota, volume: str) -> list[str]:
    is_default = report.kind == "default"
    is_owner = report.kind in ("user", "group")
    bytes_max = format_size(report.bytes_max) + _BY_DEFAULT * report.bytes_by_default
    inodes_max = f"{report.inodes_max:,}" + _BY_DEFAULT * report.inodes_by_default
    return [
        report.kind,
        volume if report.kind == "volume" else report.name or "-",
        str(report.id) if is_owner else "-",
        "-" if is_default else format_size(report.stored_bytes),
        bytes_max if report.bytes_max else "-",
        "-" if is_default else f"{report.inodes:,}",
        inodes_max if report.inodes_max else "-",
    ]
