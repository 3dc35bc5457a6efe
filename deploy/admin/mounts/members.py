"""Finds the member cluster of a path in a mount."""

import os
from pathlib import Path

from ....fs import long_paths
from ....fs.codec import decode
from ....fs.messages.referrals import MEMBER_XATTR, InMember


def member_at(path: Path) -> InMember | None:
    """None in the mounted cluster, and if the mount cannot tell. It is safe to continue in the
    mounted cluster then: that refuses a referral, and ``inode_of`` every inode below one."""
    try:
        return decode(InMember, long_paths.call(os.getxattr, path, MEMBER_XATTR))
    except OSError:
        return None


def first_member_in(point: str, inside: str) -> tuple[InMember, str] | None:
    """The first directory of a path in a mount that is in a member cluster, and the rest."""
    names = Path(inside).parts[1:]
    for count in range(1, len(names) + 1):
        if (member := member_at(Path(point, *names[:count]))) is not None:
            return member, "/".join(names[count:])
    return None
