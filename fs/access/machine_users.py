"""The users as whom a machine may act. Does no I/O.

A request does not say which user of a shared machine has caused it, and the servers could not trust
that. So such a machine may do whatever any user other than root may do.
"""

from typing import Protocol

from ..acl import Acl, Tag
from ..attributes import Attributes
from ..messages.access import Access
from ..messages.own_access import ANY_BUT_ROOT, ANY_USER, OwnAccess
from ..permissions import SUPERUSER, User, permits

NOBODY_ID = 65_534
_UNNAMED = -1
"""A user who owns nothing, and is in no ACL."""


class MachineUsers(Protocol):
    """``title``: for messages."""

    is_root: bool
    title: str

    def has_user(self, uid: int) -> bool:
        """Whether the machine may act as this user."""
        ...

    def has_group(self, gid: int) -> bool:
        """Whether one of its users may be in this group."""
        ...

    def permits(self, wanted: int, attributes: Attributes, acl: Acl | None) -> bool:
        """Whether one of its users, who does not own the inode, has all ``wanted`` permissions."""
        ...

    def own_ids(self, uid: int, gid: int) -> tuple[int, int]:
        """These ids, or else ids that the machine may use."""
        ...


class _OneUser:
    def __init__(self, user: User) -> None:
        self._user = user
        self.is_root = user.uid == SUPERUSER
        self.title = f"user {user.uid}"

    def has_user(self, uid: int) -> bool:
        return self.is_root or uid == self._user.uid

    def has_group(self, gid: int) -> bool:
        return self.is_root or gid in self._user.groups

    def permits(self, wanted: int, attributes: Attributes, acl: Acl | None) -> bool:
        return permits(self._user, wanted, attributes, acl)

    def own_ids(self, uid: int, gid: int) -> tuple[int, int]:
        if not self._user.groups:
            return uid, gid
        return self._user.uid, gid if gid in self._user.groups else next(iter(self._user.groups))


class _AnyButRoot:
    is_root = False
    title = "users other than root"

    def has_user(self, uid: int) -> bool:
        return uid != SUPERUSER

    def has_group(self, gid: int) -> bool:
        return gid != SUPERUSER

    def permits(self, wanted: int, attributes: Attributes, acl: Acl | None) -> bool:
        entries = acl or ()
        gids = {attributes.gid, *(entry.id for entry in entries if entry.tag is Tag.GROUP)}
        users = [User(_UNNAMED, ()), User(_UNNAMED, gids - {SUPERUSER})]
        users += [User(entry.id, ()) for entry in entries if entry.tag is Tag.USER and entry.id]
        return any(permits(user, wanted, attributes, acl) for user in users)

    def own_ids(self, uid: int, gid: int) -> tuple[int, int]:
        return uid or NOBODY_ID, gid or NOBODY_ID


def users_of(access: Access | OwnAccess) -> MachineUsers:
    """The users of a machine."""
    if access.uid == ANY_BUT_ROOT:
        return _AnyButRoot()
    return _OneUser(User(SUPERUSER if access.uid == ANY_USER else access.uid, access.groups))
