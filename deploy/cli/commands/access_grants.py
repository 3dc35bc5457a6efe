"""``tidefs access add``, ``set`` and ``list``: what each machine may do."""

import re
import sys
from collections.abc import Callable, Sequence
from functools import partial, reduce
from typing import Any

import click
from msgspec.structs import replace

from ....fs.consent import require_consent
from ....fs.messages.access import Access, ListAccess, SetLimits
from ....fs.messages.meta import GetStatus
from ....fs.messages.own_access import ANY_BUT_ROOT, ANY_USER
from ....fs.messages.people import ListPeople
from ....fs.messages.recovery import RECOVERY_HOLD
from ....fs.messages.volumes import ListVolumes
from ....fs.replicated_limits import TOKEN_VALID_S
from ...admin.access.enrolment import (
    authorise,
    check_has_ports,
    check_identity,
    reachability_note,
    with_leader,
)
from ...admin.access.limits import LimitOptions, describe_limits, describe_validity, limited
from ...admin.leader.paths import directory_paths
from ...admin.leader.session import Session
from ...admin.leader.target import Target
from ...local_cluster.cluster_file import new_server_id
from ...terminal.console import confirmed, echo, shell_word, table
from ...terminal.exits import Exit, Failure
from .common import print_lines, source_argument, yes_option

_TIME = re.compile(r"(\d{1,5})([hd])")
_HOURS = {"h": 1, "d": 24}
_KINDS = (
    "--user NAME  one person's machine: whoever mounts there is that user",
    "--shared     a machine with accounts for several people: it acts as any user but root",
    "--trusted    a machine that may read all files and administer the cluster",
)

_LIMIT_OPTIONS = (
    click.option(
        "--user",
        metavar="USER",
        help="A personal machine: whoever mounts there, also root, is the cluster's user USER (see"
        " `tidefs user add`). A local account or UID[:GID[,GID...]] gives fixed ids instead.",
    ),
    click.option(
        "--shared",
        is_flag=True,
        help="A shared machine: it acts as any user but root, and cannot administer the cluster.",
    ),
    click.option(
        "--trusted",
        is_flag=True,
        help="A trusted machine: it acts as any user, also root. Without other limits, it can"
        " administer the cluster.",
    ),
    click.option(
        "--for",
        "duration",
        metavar="TIME",
        help="Let the access expire after TIME, in hours or days, such as 12h or 30d; or `ever`.",
    ),
    click.option(
        "--volume",
        metavar="NAME",
        help="Restrict the machine to the volume NAME. Cannot be combined with --path.",
    ),
    click.option(
        "--path",
        metavar="DIR",
        help="Restrict the machine to the directory tree DIR, given as a path from the root of the"
        " file system, not from a mount point. / is no restriction.",
    ),
    click.option(
        "--read-only/--read-write", default=None, help="Whether the machine may only read."
    ),
)


def _limit_options(command: Callable[..., None]) -> Callable[..., None]:
    return reduce(lambda wrapped, option: option(wrapped), reversed(_LIMIT_OPTIONS), command)


def _parse(
    user: str | None,
    shared: bool,
    trusted: bool,
    duration: str | None,
    volume: str | None,
    path: str | None,
    read_only: bool | None,
) -> LimitOptions:
    if (user is not None) + shared + trusted > 1:
        raise click.UsageError("give only one of --user, --shared and --trusted")
    if volume is not None and path is not None:
        raise click.UsageError("give either --volume or --path")
    if path == "":
        raise click.UsageError("--path is empty: give a directory, such as /projects/web")
    kind = ANY_BUT_ROOT if shared else ANY_USER if trusted else user
    return LimitOptions(
        kind, volume, path, read_only, None if duration is None else _seconds(duration)
    )


def _seconds(text: str) -> int:
    if text == "ever":
        return 0
    found = _TIME.fullmatch(text)
    if found is None or not int(found[1]):
        raise click.BadParameter(f"{text!r}: give hours or days, such as 12h or 30d")
    return int(found[1]) * _HOURS[found[2]] * 3600


def _ask_kind(name: str) -> str | int:
    """Ask which kind a machine is. Failure(USAGE) without a terminal."""
    choices = "".join(f"\n  {kind}" for kind in _KINDS)
    if sys.stdin is None or not sys.stdin.isatty():
        raise Failure(Exit.USAGE, f"say which kind of machine {name} is:{choices}")
    echo(f"Which kind of machine is {name}?{choices}")
    kind = click.prompt("Kind", type=click.Choice(["user", "shared", "trusted"]), err=True)
    if kind == "user":
        return str(click.prompt("User", err=True))
    return ANY_BUT_ROOT if kind == "shared" else ANY_USER


@click.command()
@source_argument
@click.argument("name", metavar="NAME")
@_limit_options
def add(source: str, name: str, **given: Any) -> None:
    """Grant a machine, or another user of this one, access to a cluster.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). NAME is a
    name of your choice for the machine. If NAME already has access, that access is revoked, and the
    new access has only the limits that you give again. A warning names each limit that is removed.

    Unless you give its kind, the command asks whether the machine is personal, shared or trusted.
    With only --volume, --path or --read-only, the machine acts there as any user, also as root. The
    command prints a `tidefs mount` command to run on the machine. The token in it is valid once,
    within 7 days; the machine exchanges it for an identity, which it stores.
    """
    options = _parse(**given)
    target = Target(source)
    check_has_ports(target)
    has_scope = options.volume is not None or (options.path or "").strip("/")
    if options.acts_as is None and not (has_scope or options.read_only):
        options = options._replace(acts_as=_ask_kind(name))

    async def work(session: Session) -> str:
        access = await limited(session, Access(new_server_id(), name), options)
        if options.acts_as is None and not access.is_limited:  # a path such as /. is no limit
            raise Failure(
                Exit.USAGE, f"{options.path} is the root: add --user, --shared or --trusted"
            )
        return await authorise(session, target, access)

    invitation = with_leader(target, work)
    click.echo(f"on {name}, once:  tidefs mount {shell_word(invitation)} MOUNTPOINT")
    click.echo(f"later:  tidefs mount {shell_word(invitation.partition('@')[2])} MOUNTPOINT")
    echo(f"the token is valid for {TOKEN_VALID_S // 86_400} days")
    if note := reachability_note(target):
        echo(note)


@click.command("set")
@source_argument
@click.argument("name", metavar="NAME")
@_limit_options
@yes_option
def set_limits(source: str, name: str, yes: bool, **given: Any) -> None:
    """Change the limits of a machine, without a new token.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). NAME is a
    machine shown by `tidefs access list`. Limits that you do not give stay as they are. The change
    applies at once, also to running mounts. After another --volume or --path, mount again.

    If the machine is suspended, or a recovery is not accepted yet, the command asks you to confirm
    all its limits.
    """
    options = _parse(**given)
    if options == LimitOptions():
        raise click.UsageError("give a limit to change, such as --for 30d")
    target = Target(source)
    check_identity(target)

    async def work(agreed: bool, session: Session) -> list[list[str]]:
        records = {record.name: record for record in (await session.call(ListAccess())).accesses}
        if name not in records:
            known = ", ".join(records) or "none"
            raise Failure(Exit.FAILURE, f"{name}: no such machine; there are: {known}")
        access = await limited(session, records[name], options)
        if options.acts_as is None and records[name].is_limited and not access.is_limited:
            raise Failure(
                Exit.USAGE, f"{name} would have no limit left: add --user, --shared or --trusted"
            )
        # Until the acceptance, a chunkserver may yet report a change, which this one would hide.
        alerts = (await session.call(GetStatus())).alerts
        if access.is_suspended or any(alert.name == RECOVERY_HOLD for alert in alerts):
            resumed = replace(access, is_suspended=False, is_user_suspended=False)
            ((_, validity, limits),) = await _rows(session, [resumed])
            consequence = (
                f"The recovered metadata may lack a change of the limits of {name}. After this"
                f" command it {validity} ({limits})."
            )
            require_consent([consequence], yes=agreed)
        await session.call(SetLimits(access, records[name].changed_index))
        return [row for row in await _rows(session) if row[0] == name]

    print_lines(
        table(confirmed(lambda agreed: with_leader(target, partial(work, agreed)), yes=yes))
    )


@click.command("list")
@source_argument
def list_all(source: str) -> None:
    """List the machines that have access, with their kinds, expiry times and limits.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    """
    target = Target(source)
    check_identity(target)
    rows = with_leader(target, _rows)
    print_lines(table(rows) if rows else ["no other machine has access"])


async def _rows(session: Session, records: Sequence[Access] = ()) -> list[list[str]]:
    """Describe these accesses, or else all."""
    volumes = {volume.root: volume.name for volume in (await session.call(ListVolumes())).volumes}
    users = {user.uid: user.name for user in (await session.call(ListPeople())).users}
    records = records or (await session.call(ListAccess())).accesses
    paths = await directory_paths(session, {record.directory for record in records} - {0})
    rows = []
    for record in records:
        limits = describe_limits(record, users, volumes, paths.get(record.directory, ""))
        rows.append([record.name, describe_validity(record), limits])
    return rows
