"""The warning for a new access that has fewer limits than the access that it replaces."""

import math
import shlex
import time

from ....fs.messages.access import ANY_USER, Access, ListAccess
from ....fs.messages.volumes import ListVolumes
from ...console import on_one_line
from ..leader.paths import directory_path
from ..leader.session import Session
from ..offline.connection_format import HOUR_S


async def widening_warning(session: Session, source: str, new: Access) -> str:
    """Name the limits that ``new`` removes from the machine of the same name, and the command that
    restores them. Empty if no limit is removed."""
    accesses = (await session.call(ListAccess())).accesses
    old = next((one for one in accesses if one.name == new.name), None)
    if old is None:
        return ""
    limits: list[tuple[list[str], bool]] = []  # the options, and whether ``new`` retains the limit
    if old.volume:
        limits.append((await _root_option(session, old), new.root == old.root))
    if old.uid != ANY_USER:
        user = f"{old.uid}:{','.join(map(str, old.groups))}".removesuffix(":")
        limits.append((["--user", user], new.uid == old.uid and {*new.groups} <= {*old.groups}))
    if old.read_only:
        limits.append((["--read-only"], new.read_only))
    if old.until_s:
        hours = max(1, math.ceil(((new.until_s or old.until_s) - time.time()) / HOUR_S))
        limits.append((["--for", f"{hours}h"], bool(new.until_s)))
    removed = [word for option, is_retained in limits if not is_retained for word in option]
    if not removed:
        return ""
    command = ["tidefs", "access", "add", source, new.name]
    command += [word for option, _ in limits for word in option]
    result = "" if new.is_limited else "; the new token grants unlimited access"
    return (
        f"warning: these limits of {new.name} were removed: {_shown(removed)}{result}\n"
        f"to retain the limits, and replace the new token:  {_shown(command)}"
    )


async def _root_option(session: Session, access: Access) -> list[str]:
    """The option for the volume or directory of an access; with a placeholder if that is
    deleted."""
    if access.directory:
        return ["--path", await directory_path(session, access.directory) or "DIR"]
    names = {one.root: one.name for one in (await session.call(ListVolumes())).volumes}
    return ["--volume", names.get(access.volume, "NAME")]


def _shown(words: list[str]) -> str:
    return on_one_line(shlex.join(words))
