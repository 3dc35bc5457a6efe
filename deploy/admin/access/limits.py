"""Turns the options of `tidefs access add` and `access set` into the limits of an access, and
describes them."""

import os
import pwd
import re
import time
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.errors import TideError
from ....fs.escapes import on_one_line
from ....fs.ids import ROOT
from ....fs.messages.access import Access
from ....fs.messages.meta import GetAttributes
from ....fs.messages.own_access import ANY_BUT_ROOT, ANY_USER
from ....fs.messages.people import ListPeople, People
from ....fs.replicated_limits import PERSON_ID_MAX
from ....fs.snapshot_inodes import is_in_snapshot
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ..leader.paths import NO_SUCH_PATH, inode_at
from ..leader.session import Session
from ..volumes import named

_IDS = re.compile(r"\d{1,10}(:\d{1,10}(,\d{1,10})*)?", re.ASCII)


class LimitOptions(NamedTuple):
    """None leaves a limit as it is. ``acts_as``: a user's name or ids, ANY_USER or ANY_BUT_ROOT.
    ``duration_s`` 0: no expiry."""

    acts_as: str | int | None = None
    volume: str | None = None
    path: str | None = None
    read_only: bool | None = None
    duration_s: int | None = None


async def limited(session: Session, access: Access, options: LimitOptions) -> Access:
    """The access with these limits. Raises Failure if an option names nothing."""
    if isinstance(options.acts_as, str):
        access = _for_user(access, options.acts_as, await session.call(ListPeople()))
    elif options.acts_as is not None:
        access = replace(access, uid=options.acts_as, groups=[], gid=None)
    if options.volume is not None:
        access = replace(access, volume=(await named(session, options.volume)).root)
    if options.path is not None:
        directory = await _directory_at(session, options.path)
        access = replace(access, volume=Access.only_directory(directory))
    if options.read_only is not None:
        access = replace(access, read_only=options.read_only)
    if options.duration_s is not None:
        access = replace(
            access, until_s=options.duration_s and int(time.time()) + options.duration_s
        )
    return access


async def _directory_at(session: Session, path: str) -> int:
    """Return the inode of the directory to which an access is to be limited; 0 for no limit."""
    if not path.strip("/"):
        return 0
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
    return 0 if inode == ROOT else inode


def _for_user(access: Access, name: str, people: People) -> Access:
    """A user of the cluster makes a personal machine. Any other user has fixed ids."""
    for user in people.users:
        if user.name == name and user.is_suspended:
            raise Failure(Exit.FAILURE, f"the user {name} is suspended: see `tidefs user set`")
        if user.name == name and not user.is_removed:
            return replace(access, uid=user.uid, groups=list(user.groups), gid=user.gid)
        if user.name == name:
            raise Failure(Exit.USAGE, f"the user {name} was removed: see `tidefs user add`")
    uid, groups = _fixed_ids(name)
    return replace(access, uid=uid, groups=groups, gid=None)


def _fixed_ids(name: str) -> tuple[int, list[int]]:
    """The uid and all gids of an account of this machine, or of ``UID[:GID[,GID...]]``."""
    with suppress(KeyError, ValueError):
        account = pwd.getpwnam(name)
        echo(
            f"{name} is no user of the cluster, so the machine needs an account with the id"
            f" {account.pw_uid}, and its groups are fixed; `tidefs user add` avoids both"
        )
        return _ids_of(account)
    if not _IDS.fullmatch(name):
        raise Failure(
            Exit.USAGE,
            f"{name!r}: the cluster has no such user; create it with `tidefs user add`, or give"
            " UID or UID:GID",
        )
    uid, *gids = map(int, re.split("[:,]", name))
    if max([uid, *gids]) > PERSON_ID_MAX:
        raise Failure(Exit.USAGE, f"{name!r}: a uid or a gid is at most {PERSON_ID_MAX}")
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


def describe_validity(access: Access) -> str:
    """Whether a machine has used its token, and how long it has access."""
    now_s = time.time()
    if 0 < access.until_s <= now_s:
        return f"had access until {_shown(access.until_s)}"
    if access.is_refused:
        return "is suspended" if access.is_suspended else "has a suspended user"
    ends = f"until {_shown(access.until_s)}" if access.until_s else "until it is removed"
    if access.is_invitation:
        return f"admits machines with servers {ends}"
    if not access.token:
        return f"has access {ends}"
    tense = "expires" if now_s < access.token_until_s else "expired"
    return f"has not used its token, which {tense} {_shown(access.token_until_s)}; {ends}"


def _shown(time_s: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(time_s))


def describe_limits(
    access: Access, users: dict[int, str], volumes: dict[int, str], path: str
) -> str:
    """The kind and the limits of an access. ``users`` and ``volumes``: the names by id. ``path``:
    the directory to which it is limited."""
    parts = []
    if access.is_personal and access.uid in users:
        parts.append(f"personal: as {users[access.uid]}")
    elif access.uid == ANY_BUT_ROOT:
        parts.append("shared: as any user but root")
    if access.directory:
        parts.append(f"directory {on_one_line(path) or 'that was removed or is not mounted'}")
    elif access.volume:
        parts.append(f"volume {volumes.get(access.volume, 'that was removed')}")
    if not access.is_personal and access.uid not in (ANY_USER, ANY_BUT_ROOT):
        parts.append(f"as user {access.uid}")
    if access.read_only:
        parts.append("read-only")
    if access.servers:
        roles = dict.fromkeys(role for role, _ in access.servers)
        parts.append(f"trusted: everything, and runs a {' and a '.join(roles)}")
    return ", ".join(parts) or "trusted: everything"
