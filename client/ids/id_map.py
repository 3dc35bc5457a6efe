"""Translates ids between this machine (*local*) and the cluster. Does no I/O.

Users and groups are each mapped by a permutation, so no two ids are confused, and an ACL that is
read and written back is unchanged.

The kernel checks permissions, but does not know the cluster's groups of a personal machine's user.
So a mount *shows* two things in addition, which make the kernel decide as the servers do:

- An owning group that the user is in, and that has no local group, is the local primary group.
- The access ACL of another user's inode has an entry for the local user, with what such groups
  may do. Only the owner can change an ACL, and the owner sees no such entry.
"""

from functools import cached_property, reduce
from operator import or_

import msgspec
from msgspec.structs import replace

from ...fs import acl
from ...fs.acl import Acl, AclEntry, Tag
from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.permissions import SUPERUSER, User

IDS_XATTR = b"system.tidefs.ids"
"""The ``IdMap`` as JSON, on any inode of a mount. Absent if the mount maps no ids. The kernel
requires no permission for an attribute of this namespace."""


class OwnUser(msgspec.Struct, frozen=True):
    """The user of a personal machine, with the cluster's ids. ``unpaired``: those of the ``groups``
    that have no local group."""

    uid: int
    gid: int
    groups: frozenset[int]
    unpaired: frozenset[int]


class IdMap(msgspec.Struct, frozen=True, dict=True):
    """``users`` and ``groups``: the cluster's id by local id, where they differ. ``own``: None
    unless the machine is personal. Caches and takeover records store this."""

    users: dict[int, int] = {}
    groups: dict[int, int] = {}
    own: OwnUser | None = None

    @cached_property
    def _local_users(self) -> dict[int, int]:
        return {cluster: local for local, cluster in self.users.items()}

    @cached_property
    def _local_groups(self) -> dict[int, int]:
        return {cluster: local for local, cluster in self.groups.items()}

    # --- the permutations

    def cluster_uid(self, uid: int) -> int:
        return self.users.get(uid, uid)

    def cluster_gid(self, gid: int) -> int:
        return self.groups.get(gid, gid)

    def local_uid(self, uid: int) -> int:
        return self._local_users.get(uid, uid)

    def local_gid(self, gid: int) -> int:
        return self._local_groups.get(gid, gid)

    def cluster_acl(self, value: bytes) -> bytes:
        """The value of an ACL attribute, with the cluster's ids. Raises INVALID."""
        return _renumbered(acl.decode(value), self.users, self.groups)

    def local_acl(self, value: bytes) -> bytes:
        """The inverse of ``cluster_acl``."""
        return _renumbered(acl.decode(value), self._local_users, self._local_groups)

    # --- callers

    def creator(self, uid: int, gid: int) -> tuple[int, int]:
        """The owner and group that a local caller gives to a new inode."""
        gid = self.cluster_gid(gid)
        own = self.own
        return self.acting_uid(uid), gid if own is None or gid in own.groups else own.gid

    def acting_uid(self, uid: int) -> int:
        """The user as whom a local caller acts, once the caller has passed all checks."""
        return self.cluster_uid(uid) if self.own is None else self.own.uid

    def acting_user(self, user: User) -> User:
        """``acting_uid``, with the groups. The primary group stays first."""
        if self.own is not None:
            return User(self.own.uid, [self.own.gid, *self.own.groups - {self.own.gid}])
        return User(self.cluster_uid(user.uid), [*map(self.cluster_gid, user.groups)])

    def checked_user(self, user: User) -> User:
        """The user for a check that the kernel has not made. Other local users of a personal mount
        must not pass it with the rights of its user."""
        own = self.own
        if own is None or user.uid in (SUPERUSER, self.local_uid(own.uid)):
            return self.acting_user(user)
        return User(self.cluster_uid(user.uid) or _NOBODY_ID, ())

    # --- what a mount shows

    def shown_gid(self, gid: int) -> int:
        """The group that the kernel gets for an inode of this group."""
        own = self.own
        return self.local_gid(own.gid if own is not None and gid in own.unpaired else gid)

    def shown(self, attributes: Attributes) -> Attributes:
        """The attributes that the kernel gets."""
        uid, gid = self.local_uid(attributes.uid), self.shown_gid(attributes.gid)
        if uid == attributes.uid and gid == attributes.gid:
            return attributes
        return replace(attributes, uid=uid, gid=gid)

    def shown_acl(self, value: bytes, inode: Attributes) -> bytes:
        """The access ACL that the kernel gets. ``inode`` has the cluster's ids."""
        entries = acl.decode(value)
        if self.own is not None and self.own.uid != inode.uid:
            entries += _entry_for(self.own, entries, inode.gid)
        return _renumbered(entries, self._local_users, self._local_groups)

    def new_owner(
        self, uid: int | None, gid: int | None, inode: Attributes
    ) -> tuple[int | None, int | None]:
        """The cluster's ids for a chown(2) on a mount; None: no change. The group that is shown
        changes nothing, so `cp -a` into a set-group-id directory retains the directory's group.
        Raises NOT_PERMITTED for ids that the user of a personal machine cannot give."""
        own = self.own
        uid = None if uid is None else self.cluster_uid(uid)
        if own is None:
            return uid, None if gid is None else self.cluster_gid(gid)
        gid = None if gid is None or gid == self.shown_gid(inode.gid) else self.cluster_gid(gid)
        if uid not in (None, inode.uid) or not (gid is None or gid in own.groups):
            raise TideError(Code.NOT_PERMITTED, "another owner, or a group that the user is not in")
        return uid, gid


UNMAPPED = IdMap()
_NOBODY_ID = 65_534


def _entry_for(own: OwnUser, entries: Acl, gid: int) -> Acl:
    """A user entry with the permissions of the user's groups, if the kernel would miss any."""
    named = {(entry.tag, entry.id) for entry in entries}
    if (Tag.USER, own.uid) in named or named.isdisjoint((Tag.GROUP, one) for one in own.unpaired):
        return ()
    granted = (
        entry.permissions
        for entry in entries
        if (entry.tag is Tag.GROUP and entry.id in own.groups)
        or (entry.tag is Tag.GROUP_OBJ and gid in own.groups)
    )
    return (AclEntry(Tag.USER, reduce(or_, granted), own.uid),)


def _renumbered(entries: Acl, users: dict[int, int], groups: dict[int, int]) -> bytes:
    """The encoded ACL with other ids, in the order that setfacl(1) gives it."""
    by_tag = {Tag.USER: users, Tag.GROUP: groups}
    renumbered = (
        entry._replace(id=by_tag.get(entry.tag, {}).get(entry.id, entry.id)) for entry in entries
    )
    return acl.encode(tuple(sorted(renumbered, key=lambda entry: (entry.tag, entry.id))))
