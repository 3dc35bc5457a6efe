"""``tidefs access``: grant or revoke the access of machines, and issue identities."""

import os
import pwd
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from ....fs.addresses import plain_host
from ....fs.attributes import Kind
from ....fs.errors import Code, TideError
from ....fs.escapes import on_one_line
from ....fs.messages.access import ANY_USER, Access, ListAccess, RemoveAccess
from ....fs.messages.authority import KEY_ID_BYTES, Readmit, Replacement
from ....fs.messages.meta import GetAttributes
from ....fs.messages.names import GetNames
from ....fs.messages.volumes import ListVolumes
from ....fs.snapshot_inodes import is_in_snapshot
from ...admin.access.authority_replacement import (
    ListChangedError,
    describe,
    explained,
    finish,
    survey,
)
from ...admin.access.enrolment import (
    authorise,
    check_has_ports,
    check_identity,
    reach_limit,
    with_leader,
)
from ...admin.access.identities import issue_identities
from ...admin.leader.paths import NO_SUCH_PATH, directory_path, inode_at
from ...admin.leader.session import Session
from ...admin.leader.target import Target
from ...admin.servers.restarting import restart
from ...admin.volumes import named
from ...local_cluster import access as files
from ...local_cluster.cluster import open_cluster
from ...local_cluster.cluster_directory import locked
from ...local_cluster.cluster_file import new_server_id
from ...terminal.console import confirm, count, echo, shell_word, table
from ...terminal.exits import Exit, Failure
from .common import print_lines, source_argument, yes_option

_CODE = re.compile(rf"([a-z]+)-([0-9a-f]{{16}})-([0-9a-f]{{{2 * KEY_ID_BYTES}}})")

_ONLY_THESE = "Only these identities keep their access: check that you trust each of them."


@click.command("replace-authority")
@source_argument
@click.option("--force", is_flag=True, help="Do not wait for machines that are offline.")
@yes_option
def replace_authority(source: str, force: bool, yes: bool) -> None:
    """Replace the certificate authority of a cluster, and invalidate its old key.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    Use this command if the authority's key has leaked, or after you retire a machine that had a
    metaserver. Run it on a machine with a metaserver. Servers and mounts renew their certificates
    without a restart. The command waits for machines that are offline. If it is interrupted, the
    replacement continues; repeat the command to see the progress.
    """
    target = Target(source)
    check_identity(target)
    done = _replace(target, yes=yes, force=force)
    behind = [holder for holder in done.holders if not holder.is_current]
    renewed = count(len(done.holders) - len(behind), "identity is", "identities are")
    click.echo(f"the authority is replaced, and its old key is refused; {renewed} renewed")
    for holder in behind:
        remedy = (
            "renews itself when it connects"
            if holder.key
            else "is refused, and then shows a `tidefs access readmit` command"
        )
        click.echo(f"{describe(holder)} missed the replacement: it {remedy}")
    click.echo("create a new backup: older ones contain the old authority")


def _replace(target: Target, *, yes: bool, force: bool) -> Replacement:
    while True:
        found = survey(target, force=force)
        approved = b""
        if not found.phase:
            _show(found)
            confirm([_ONLY_THESE], yes=yes)
            approved = found.digest
        try:
            return finish(target, found, approved, force=force)
        except ListChangedError:  # a new member reports its identities one after the other
            click.echo("the machines or their keys have changed meanwhile; the list is now:")


def _show(found: Replacement) -> None:
    rows = [["MACHINE", "IDENTITY", "KEY", "KEY KNOWN BY"]]
    for holder in found.holders:
        identity = f"{holder.role} {holder.number:016x}"
        origin = on_one_line(holder.origin) or "unknown: not renewed"
        rows.append([on_one_line(holder.machine), identity, holder.key.hex() or "-", origin])
    print_lines(table(rows))
    if found.tokens:
        click.echo(f"unused tokens are revoked: {', '.join(found.tokens)}")
    for name in found.demoted:
        click.echo(
            f"{name} loses its metaserver, which is not a member, but keeps its other access;"
            " if the machine is retired, run `tidefs access remove` first"
        )


@click.command("readmit")
@source_argument
@click.argument("code", metavar="CODE")
def readmit(source: str, code: str) -> None:
    """Readmit a machine that missed the replacement of the certificate authority.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    Run the command on a machine with a metaserver. CODE identifies the key of the refused machine,
    and appears in that machine's error message or log. Use only a CODE that you know to come from
    that machine, because the holder of the key obtains the machine's access. After this command,
    the machine renews its certificate automatically.
    """
    parts = _CODE.fullmatch(code.strip())
    if parts is None:
        raise Failure(Exit.USAGE, f"{code!r} is not a code: copy it from the refused machine")
    target = Target(source)
    check_identity(target)
    request = Readmit(parts[1], int(parts[2], 16), bytes.fromhex(parts[3]))
    try:
        with_leader(target, lambda session: session.call(request))
    except TideError as error:
        if error.code in (Code.NO_ENTRY, Code.INVALID):
            raise Failure(Exit.FAILURE, error.detail) from None
        raise explained(error) from None
    click.echo(f"the key is recorded: the {request.role} renews its certificate when it connects")


_TIME = re.compile(r"(\d{1,5})([hd])")
_HOURS = {"h": 1, "d": 24}
_IDS = re.compile(r"\d{1,10}(:\d{1,10}(,\d{1,10})*)?", re.ASCII)
ID_MAX = 2**32 - 2
"""The next value is -1, which means "no user" or "no group" (chown(2))."""


@click.group("access")
def access() -> None:
    """Grant or revoke the access of other machines and users.

    A cluster accepts only its owner, root on the owner's machine, and those who have enrolled with
    a token. All its TCP connections use mutual TLS.
    """


access.add_command(replace_authority)
access.add_command(readmit)

_directory = click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
_name = click.argument("name", metavar="NAME")


@access.command()
@_directory
@click.option(
    "--address",
    metavar="HOST",
    default="",
    help="The host name or IP address at which other machines reach this one. Default: the address"
    " that is already configured; if there is none, the cluster is reachable from this machine"
    " only.",
)
def enable(directory: Path, address: str) -> None:
    """Make a cluster reachable from other machines.

    DIR is the cluster directory. Running servers are restarted one at a time, so the file system
    stays available. Other machines then need a token from `tidefs access add`. Mounts and commands
    that use DIR as their SOURCE need none: the permissions of the directory control their access.
    """
    directory = open_cluster(directory).directory
    if address := plain_host(address):
        files.check_own_address(address)
    with locked(directory, echo):
        cluster = open_cluster(directory)
        wanted = address or cluster.file.address
        if wanted != cluster.file.address and cluster.has_remote():
            raise Failure(
                Exit.USAGE,
                f"other machines reach {directory} at {cluster.file.address}: `tidefs cluster"
                f" readdress {directory} {wanted}` changes that",
            )
        cluster.check_release()
        if address:
            cluster.set_address(address)
    if outdated := cluster.running_on_old_addresses():  # also after an interrupted command
        restart(Target(str(directory)), outdated)
    click.echo(f"{directory}: only its owner and enrolled machines can connect")
    if wanted:
        click.echo(f"enrol a machine:  tidefs access add {shell_word(directory)} NAME")
    else:
        click.echo(
            f"make it reachable from other machines:  tidefs access enable {shell_word(directory)}"
            " --address"
            " HOST"
        )


@access.command()
@_directory
@click.argument("configs", metavar="CONFIG...", nargs=-1, required=True, type=click.Path())
def issue(directory: Path, configs: tuple[str, ...]) -> None:
    """Issue identities for servers that are started from configuration files.

    Each CONFIG is the configuration file of a metaserver or chunkserver; all must belong to one
    cluster. The command creates one identity directory in DIR for each server. It also creates a
    certificate authority in DIR, unless one exists there. The calling user receives an identity
    that can administer the cluster and enrol machines.
    """
    issued = issue_identities(directory, configs)
    print_lines(table([[config, str(made)] for config, made in issued.items()]))
    click.echo(
        'copy each directory to its server, add identity = "DIRECTORY" at the top of the'
        f" configuration file, and start the server\nkeep {directory} secret: its key can"
        " authorise any machine\nenrol a machine:  tidefs access add HOST:PORT NAME"
    )


@access.command()
@source_argument
@_name
@click.option(
    "--for",
    "duration",
    metavar="TIME",
    help="Let the access expire after TIME, in hours or days, such as 12h or 30d. Default: no"
    " expiry.",
)
@click.option(
    "--volume",
    metavar="NAME",
    help="Restrict the machine to the volume NAME. Cannot be combined with --path.",
)
@click.option(
    "--path",
    metavar="DIR",
    help="Restrict the machine to the directory tree DIR, given as a path from the root of the"
    " file system, not from a mount point. Cannot be combined with --volume.",
)
@click.option("--read-only", is_flag=True, help="Restrict the machine to read-only access.")
@click.option(
    "--user",
    metavar="USER",
    help="Restrict all users of the machine, including root, to the permissions of USER: an"
    " account on this machine, or UID[:GID[,GID...]].",
)
def add(
    source: str,
    name: str,
    duration: str | None,
    volume: str | None,
    path: str | None,
    read_only: bool,
    user: str | None,
) -> None:
    """Grant a machine, or another user of this one, access to a cluster.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). NAME is a
    name of your choice for the machine. If NAME already has access, that access is revoked, and the
    new access has only the limits that you give again. A warning names each limit that is removed.

    The command prints a `tidefs mount` command to run on the machine. The token in it is valid
    once; the machine exchanges it for an identity, which it stores. Without options, the machine
    has unlimited access and can act as any user.
    """
    if volume is not None and path is not None:
        raise click.UsageError("give either --volume or --path")
    if path == "":
        raise click.UsageError("--path is empty: give a directory, such as /projects/web")
    target = Target(source)
    check_has_ports(target)
    until_s = 0 if duration is None else int(time.time()) + _seconds(duration)
    uid, groups = (ANY_USER, []) if user is None else _user(user)

    async def work(session: Session) -> str:
        limit = 0 if volume is None else (await named(session, volume)).root
        access = Access(
            new_server_id(),
            name,
            until_s,
            volume=limit if path is None else -await _directory_at(session, path),
            read_only=read_only,
            uid=uid,
            groups=groups,
        )
        return await authorise(session, target, access)

    invitation = with_leader(target, work)
    click.echo(f"on {name}, once:  tidefs mount {shell_word(invitation)} MOUNTPOINT")
    click.echo(f"later:  tidefs mount {shell_word(invitation.partition('@')[2])} MOUNTPOINT")
    if limit := reach_limit(target):
        echo(limit)


async def _directory_at(session: Session, path: str) -> int:
    """Return the inode of the directory to which an access is to be limited."""
    await session.call(GetNames([]))  # fails until the metaservers can enforce the limit
    try:
        inode = await inode_at(session, path)
    except TideError as error:
        if error.code not in NO_SUCH_PATH:
            raise
        raise Failure(
            Exit.FAILURE,
            f"{path}: no such directory; give the path from the root of the file system",
        ) from None
    if is_in_snapshot(inode):
        raise Failure(
            Exit.FAILURE, f"{path} is in a snapshot or in the trash: give a live directory"
        )
    if (await session.call(GetAttributes(inode))).attributes.kind is not Kind.DIRECTORY:
        raise Failure(Exit.FAILURE, f"{path} is not a directory; symbolic links are not followed")
    return inode


def _user(name: str) -> tuple[int, list[int]]:
    """The uid and all gids of an account of this machine, or of ``UID[:GID[,GID...]]``."""
    with suppress(KeyError, ValueError):
        return _ids_of(pwd.getpwnam(name))
    if not _IDS.fullmatch(name):
        raise click.BadParameter(
            f"{name!r}: this machine has no such user; without an account give UID or UID:GID"
        )
    uid, *gids = map(int, re.split("[:,]", name))
    if max([uid, *gids]) > ID_MAX:
        raise click.BadParameter(f"{name!r}: a uid or a gid is at most {ID_MAX}")
    if gids:
        return uid, sorted(set(gids))
    with suppress(KeyError):
        return _ids_of(pwd.getpwuid(uid))
    echo(
        f"user {uid} has no account here, so its only group is {uid}; for others: --user {uid}:GID"
    )
    return uid, [uid]


def _ids_of(account: pwd.struct_passwd) -> tuple[int, list[int]]:
    return account.pw_uid, sorted(os.getgrouplist(account.pw_name, account.pw_gid))


def _seconds(text: str) -> int:
    found = _TIME.fullmatch(text)
    if found is None or not int(found[1]):
        raise click.BadParameter(f"{text!r}: give hours or days, such as 12h or 30d")
    return int(found[1]) * _HOURS[found[2]] * 3600


@access.command("list")
@source_argument
def list_all(source: str) -> None:
    """List the machines that have access, with expiry times and restrictions.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    """
    target = Target(source)
    check_identity(target)
    rows = with_leader(target, _rows)
    click.echo("\n".join(table(rows)) if rows else "no other machine has access")


async def _rows(session: Session) -> list[list[str]]:
    names = {volume.root: volume.name for volume in (await session.call(ListVolumes())).volumes}
    rows = []
    for record in (await session.call(ListAccess())).accesses:
        path = await directory_path(session, record.directory) if record.directory else ""
        rows.append([record.name, _described(record), _limits(record, names, path)])
    return rows


def _all(target: Target) -> list[Access]:
    return with_leader(target, lambda session: session.call(ListAccess())).accesses


def _described(access: Access) -> str:
    until = time.strftime("%Y-%m-%d %H:%M", time.localtime(access.until_s))
    if 0 < access.until_s <= time.time():
        return f"had access until {until}"
    ends = f"until {until}" if access.until_s else "until it is removed"
    if access.is_invitation:
        return f"admits machines with servers {ends}"
    return f"has not used its token; {ends}" if access.token else f"has access {ends}"


def _limits(access: Access, volumes: dict[int, str], path: str) -> str:
    """Describe the restrictions of an access. ``path``: the directory to which it is limited."""
    parts = []
    if access.directory:
        parts.append(f"directory {on_one_line(path) or 'that was removed or is not mounted'}")
    elif access.volume:
        parts.append(f"volume {volumes.get(access.volume, 'that was removed')}")
    if access.uid != ANY_USER:
        parts.append(f"as user {access.uid}")
    if access.read_only:
        parts.append("read-only")
    if access.servers:
        roles = dict.fromkeys(role for role, _ in access.servers)
        parts.append(f"everything, and runs a {' and a '.join(roles)}")
    return ", ".join(parts) or "everything"


@access.command()
@source_argument
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(source: str, names: tuple[str, ...]) -> None:
    """Revoke the access of machines.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). Each NAME
    is a machine shown by `tidefs access list`. The revocation takes effect within a second, on open
    connections too.
    """
    target = Target(source)
    check_identity(target)
    owners = [record.name for record in _all(target) if record.is_owner and not record.token]
    missing = with_leader(target, lambda session: _remove(session, names))
    removed = len(names) - len(missing)
    if removed:
        click.echo(f"{count(removed, 'machine has', 'machines have')} no access any more")
    for name in sorted(set(owners).intersection(names)):
        click.echo(
            f"{name} had a metaserver, so it still knows the key of the certificate authority: run"
            f" `tidefs access replace-authority {shell_word(target.name)}`"
        )
    if missing:
        available = ", ".join(access.name for access in _all(target)) or "none"
        raise Failure(
            Exit.FAILURE, f"{', '.join(missing)}: no such machine; there are: {available}"
        )


async def _remove(session: Session, names: Sequence[str]) -> list[str]:
    """Revoke the access of the named machines. Returns the names that had no access."""
    missing = []
    for name in names:
        try:
            await session.call(RemoveAccess(name))
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
            missing.append(name)
    return missing
