"""``tidefs access``: which other machines may use a cluster."""

import os
import pwd
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from ...fs.attributes import Kind
from ...fs.errors import Code, TideError
from ...fs.messages.access import ANY_USER, Access, ListAccess, RemoveAccess
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.meta import GetAttributes
from ...fs.messages.names import GetNames
from ...fs.messages.volumes import ListVolumes
from ...fs.snapshot_inodes import is_in_snapshot
from ..admin.identities import issue_identities
from ..admin.letting_in import ask, check_closed, let_in, reached_at
from ..admin.paths import NO_SUCH_PATH, directory_path, inode_at
from ..admin.rpc_client import run_with_client
from ..admin.session import Session
from ..admin.target import Target, observer_of, way_to
from ..admin.volumes import named
from ..console import count, on_one_line, say, table
from ..exits import Exit, Failure
from ..local_cluster import access as files
from ..local_cluster.cluster import Cluster, open_cluster
from ..local_cluster.cluster_directory import locked
from ..local_cluster.cluster_file import new_server_id
from .authority import readmit, replace_authority

_TIME = re.compile(r"(\d{1,5})([hd])")
_HOURS = {"h": 1, "d": 24}
_IDS = re.compile(r"\d{1,10}(:\d{1,10}(,\d{1,10})*)?", re.ASCII)
ID_MAX = 2**32 - 2
"""The next number is -1, which stands for no user and no group (chown(2))."""


@click.group("access")
def access() -> None:
    """Let other machines use a cluster, and nobody else.

    SOURCE is the directory of a cluster on this machine, or the addresses of its metaservers. Until
    it is closed by `enable` or `issue`, everybody who can reach its ports can use all files.
    """


access.add_command(replace_authority)
access.add_command(readmit)

_directory = click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
_source = click.argument("source", metavar="SOURCE")
_name = click.argument("name", metavar="NAME")


@access.command()
@_directory
@click.option(
    "--address",
    metavar="HOST",
    default="",
    help="The address of this machine for the others. Without it, only programs on this machine"
    " reach the cluster.",
)
def enable(directory: Path, address: str) -> None:
    """Close the ports of a cluster to everybody who has no access.

    From then on they speak TLS only. Servers that run are started again, one after the other, so
    files can be used meanwhile. What uses DIR as its SOURCE needs no access: the permissions of the
    directory decide.
    """
    directory = open_cluster(directory).directory
    if address:
        files.check_own_address(address)
    with locked(directory, say):
        cluster = open_cluster(directory)
        wanted = address or cluster.file.address
        if wanted != cluster.file.address and cluster.has_remote():
            raise Failure(
                Exit.USAGE,
                f"other machines know {directory} at {cluster.file.address}: `tidefs cluster"
                f" readdress {directory} {wanted}` changes that",
            )
        if cluster.file.secured and wanted == cluster.file.address:
            click.echo(f"{directory}: only machines with access can use it already")
        else:
            changed = files.close(directory, cluster.file, wanted)
            _start_again(cluster, Cluster(directory, changed))
            click.echo(f"{directory}: only machines with access can use its ports from now on")
    if wanted:
        click.echo(f"let one in:  tidefs access add {directory} NAME")
    else:
        click.echo(f"open it to other machines:  tidefs access enable {directory} --address HOST")


def _start_again(before: Cluster, after: Cluster) -> None:
    """Start each running server with its new configuration, one after the other."""
    running = before.running()
    for role in (CHUNKSERVER, METASERVER):
        for member in after.file.of(role):
            if member.name not in running:
                continue
            say(f"starting {member.name} again ...")
            before.stop(say, only=[member.name])
            after.start(say, only=[member.name])
            if role == METASERVER:
                run_with_client(
                    way_to(after), lambda client: observer_of(after, client).wait_leader()
                )


@access.command()
@_directory
@click.argument("configs", metavar="CONFIG...", nargs=-1, required=True, type=click.Path())
def issue(directory: Path, configs: tuple[str, ...]) -> None:
    """Make identities for servers that run by configuration files.

    DIR gets the authority of their cluster, unless it has it, and a directory for each server. You
    become an owner of the cluster, who can let others in.
    """
    issued = issue_identities(directory, configs)
    click.echo("\n".join(table([[config, str(made)] for config, made in issued.items()])))
    click.echo(
        'copy each folder to its server, write identity = "FOLDER" at the top of its file, and'
        f" start it again\nkeep {directory} secret: who has it can let anybody in"
        "\nlet a machine in:  tidefs access add HOST:PORT NAME"
    )


@access.command()
@_source
@_name
@click.option("--for", "duration", metavar="TIME", help="How long it may come, such as 12h or 30d.")
@click.option("--volume", metavar="NAME", help="It may use only this volume.")
@click.option(
    "--path",
    metavar="DIR",
    help="It may use only this directory and what is below it. DIR is a path from the root of the"
    " file system, not from a mount point.",
)
@click.option("--read-only", is_flag=True, help="It may change nothing.")
@click.option(
    "--user",
    metavar="USER",
    help="It may do only what this user may, whoever works there, also as root. USER is an account"
    " of this machine, or numbers: UID[:GID[,GID...]].",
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
    """Let the machine NAME in. Without options it may do everything, as any user.

    It prints the command to be typed there. Its token works once, and the machine remembers what it
    gets for it. With a NAME that has access already, the old access ends.
    """
    if volume is not None and path is not None:
        raise click.UsageError("give either --volume or --path")
    if path == "":
        raise click.UsageError("--path is empty: give a directory, such as /projects/web")
    target = Target(source)
    reached_at(target)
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
        return await let_in(session, target, access)

    invitation = ask(target, work)
    click.echo(f"on {name}, once:  tidefs mount {invitation} MOUNTPOINT")
    click.echo(f"later:  tidefs mount {invitation.partition('@')[2]} MOUNTPOINT")


async def _directory_at(session: Session, path: str) -> int:
    """The inode of a directory to which a machine can be limited."""
    await session.ask(GetNames([]))  # fails until the metaservers can enforce the limit
    try:
        inode = await inode_at(session, path)
    except TideError as error:
        if error.code not in NO_SUCH_PATH:
            raise
        raise Failure(
            Exit.WRONG, f"{path}: no such directory; give the path from the root of the file system"
        ) from None
    if is_in_snapshot(inode):
        raise Failure(Exit.WRONG, f"{path} is in a snapshot or in the trash: give a live directory")
    if (await session.ask(GetAttributes(inode))).attributes.kind is not Kind.DIRECTORY:
        raise Failure(Exit.WRONG, f"{path} is not a directory; symbolic links are not followed")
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
    say(f"user {uid} has no account here, so its only group is {uid}; for others: --user {uid}:GID")
    return uid, [uid]


def _ids_of(account: pwd.struct_passwd) -> tuple[int, list[int]]:
    return account.pw_uid, sorted(os.getgrouplist(account.pw_name, account.pw_gid))


def _seconds(text: str) -> int:
    found = _TIME.fullmatch(text)
    if found is None or not int(found[1]):
        raise click.BadParameter(f"{text!r}: give hours or days, such as 12h or 30d")
    return int(found[1]) * _HOURS[found[2]] * 3600


@access.command("list")
@_source
def list_all(source: str) -> None:
    """Show which machines have access."""
    target = Target(source)
    if target.cluster is not None and not target.cluster.file.secured:
        click.echo(
            f"everybody who can reach the ports of {target.name} has access; close them with"
            f" `tidefs access enable {target.name}`"
        )
        return
    check_closed(target)
    rows = ask(target, _rows)
    click.echo("\n".join(table(rows)) if rows else "no other machine has access")


async def _rows(session: Session) -> list[list[str]]:
    names = {one.root: one.name for one in (await session.ask(ListVolumes())).volumes}
    rows = []
    for one in (await session.ask(ListAccess())).accesses:
        path = await directory_path(session, one.directory) if one.directory else ""
        rows.append([one.name, _described(one), _limits(one, names, path)])
    return rows


def _all(target: Target) -> list[Access]:
    return ask(target, lambda session: session.ask(ListAccess())).accesses


def _described(access: Access) -> str:
    until = time.strftime("%Y-%m-%d %H:%M", time.localtime(access.until_s))
    if 0 < access.until_s <= time.time():
        return f"had access until {until}"
    ends = f"until {until}" if access.until_s else "until it is removed"
    return f"has not used its token; {ends}" if access.token else f"has access {ends}"


def _limits(access: Access, volumes: dict[int, str], path: str) -> str:
    """What it may use, in words. ``path``: that of its directory."""
    words = []
    if access.directory:
        words.append(f"directory {on_one_line(path) or 'that was removed or is not mounted'}")
    elif access.volume:
        words.append(f"volume {volumes.get(access.volume, 'that was removed')}")
    if access.uid != ANY_USER:
        words.append(f"as user {access.uid}")
    if access.read_only:
        words.append("read-only")
    if access.servers:
        roles = dict.fromkeys(role for role, _ in access.servers)
        words.append(f"everything, and has a {' and a '.join(roles)}")
    return ", ".join(words) or "everything"


@access.command()
@_source
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(source: str, names: tuple[str, ...]) -> None:
    """Take access back. It ends within a second, also for who is connected."""
    target = Target(source)
    check_closed(target)
    owners = [one.name for one in _all(target) if one.is_owner and not one.token]
    missing = ask(target, lambda session: _remove(session, names))
    removed = len(names) - len(missing)
    if removed:
        click.echo(f"{count(removed, 'machine has', 'machines have')} no access any more")
    for name in sorted(set(owners).intersection(names)):
        click.echo(
            f"{name} had a metaserver, so it still knows the key of the certificate authority: run"
            f" `tidefs access replace-authority {target.name}`"
        )
    if missing:
        there = ", ".join(access.name for access in _all(target)) or "none"
        raise Failure(Exit.WRONG, f"{', '.join(missing)}: no such machine; there are: {there}")


async def _remove(session: Session, names: Sequence[str]) -> list[str]:
    """Remove them; those that had no access."""
    missing = []
    for name in names:
        try:
            await session.ask(RemoveAccess(name))
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
            missing.append(name)
    return missing
