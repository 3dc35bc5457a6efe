"""``tidefs quota``: limits for users and groups in a volume."""

import click

from ....fs.messages.quotas import OwnerKind
from ....fs.process.quantities import format_size
from ...admin import quotas
from ...admin.leader.sources import HELP
from ...admin.leader.target import Target
from ...admin.results import Quota
from ...api.admin.commands import with_session
from ...terminal.console import table
from ...terminal.exits import Exit, Failure
from .common import as_json_fields, json_option, print_json, print_lines, source_argument
from .volume import NONE, bytes_or_none, number_or_none

HEADING = ["KIND", "NAME", "ID", "USED", "QUOTA", "FILES", "OF"]

_volume = click.argument("volume", metavar="VOLUME")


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
@_volume
@click.option(
    "--user", metavar="USER", help="The user to limit: an account on this machine, or a numeric id."
)
@click.option(
    "--group",
    metavar="GROUP",
    help="The group to limit: a group name on this machine, or a numeric id.",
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
    bytes_max: int | None,
    inodes_max: int | None,
) -> None:
    """Set or remove the quota of a user or a group in a volume.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). VOLUME is
    a name from `tidefs volume list`. Give either --user or --group, and at least one limit; an
    omitted limit is unchanged.

    A limit below the current usage deletes nothing, but prevents further growth.
    """
    if (user is None) == (group is None):
        raise Failure(Exit.USAGE, "give either --user or --group")
    if bytes_max is None and inodes_max is None:
        raise Failure(Exit.USAGE, "nothing to change: give --bytes or --files")
    uid = None if user is None else quotas.id_of(OwnerKind.USER, user)
    gid = None if group is None else quotas.id_of(OwnerKind.GROUP, group)
    changed = with_session(
        Target(source),
        lambda admin: admin.set_quota(
            volume, user=uid, group=gid, bytes_max=bytes_max, inodes_max=inodes_max
        ),
    )
    click.echo(_sentence(changed, volume))


@quota.command("list", short_help="List the usage and the quotas of users and groups in a volume")
@source_argument
@_volume
@json_option
def list_(source: str, volume: str, as_json: bool) -> None:
    """List the usage and quota of each user and group that has files or a quota in a volume.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). VOLUME is
    a name from `tidefs volume list`.
    """
    found = with_session(Target(source), lambda admin: admin.list_quotas(volume))
    if as_json:
        listed = {"volume": volume, "quotas": [as_json_fields(report) for report in found]}
        print_json(listed)
    else:
        print_lines(table([HEADING, *map(_row, found)]))


def _sentence(report: Quota, volume: str) -> str:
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


def _row(report: Quota) -> list[str]:
    return [
        report.kind,
        report.name or "-",
        str(report.id),
        format_size(report.stored_bytes),
        format_size(report.bytes_max) if report.bytes_max else "-",
        f"{report.inodes:,}",
        f"{report.inodes_max:,}" if report.inodes_max else "-",
    ]
