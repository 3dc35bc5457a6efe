"""The names of users and groups on this machine."""

import grp
import pwd
from functools import lru_cache

from ...fs.messages.quotas import OwnerKind


@lru_cache(maxsize=4096)
def owner_names(uid: int, gid: int) -> tuple[str, str]:
    """The user and the group of a file for a listing: names, or else ids."""
    return owner_name(OwnerKind.USER, uid) or str(uid), owner_name(OwnerKind.GROUP, gid) or str(gid)


def owner_name(kind: OwnerKind, id_: int) -> str:
    """The name for an id; empty if it has none."""
    try:
        return pwd.getpwuid(id_).pw_name if kind is OwnerKind.USER else grp.getgrgid(id_).gr_name
    except KeyError:
        return ""
