"""Translates ids between this machine (*local*) and the cluster. Does no I/O.

Users and groups are each mapped by a permutation, so no two ids are confused, and an ACL that is
read and written back is unchanged.

The kernel checks permissions, but does not know the cluster's groups of a personal machine's user.
So the access ACL of another user's inode *shows* an additional entry for the local user, with what
such groups may do. It is not stored when a program copies that ACL.
"""

from functools import cached_property, reduce
from operator import or_
from stat import S_IRWXG, S_IRWXO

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

    def shown(self, attributes: Attributes) -> Attributes:
        """The attributes that the kernel gets."""
        uid, gid = self.local_uid(attributes.uid), self.local_gid(attributes.gid)
        mode = attributes.mode
        # Without group permissions the kernel reads no ACL (``acl_permission_check`` in
        # fs/namei.c), and would give a member those of others.
        if mode & S_IRWXO and not mode & S_IRWXG and self._is_only_member(attributes):
            return replace(attributes, uid=uid, gid=gid, mode=mode & ~S_IRWXO)
        if uid == attributes.uid and gid == attributes.gid:
            return attributes
        return replace(attributes, uid=uid, gid=gid)

    def shown_acl(self, value: bytes, inode: Attributes) -> bytes:
        """The access ACL that the kernel gets, for a stored one; empty: there is none. ``inode``
        has the cluster's ids."""
        entries = acl.decode(value) if value else ()
        own = self.own
        if own is not None and own.uid != inode.uid:
            whole = entries or _with_mask(inode.mode)
            granted = _unseen_permissions(own, whole, inode.gid)
            if granted is not None and not any(_names(entry, own) for entry in whole):
                entries = (*whole, AclEntry(Tag.USER, granted, own.uid))
        return _renumbered(entries, self._local_users, self._local_groups) if entries else b""

    def stored_acl(self, value: bytes, inode: Attributes) -> bytes:
        """The inverse of ``shown_acl``, also for the ACL of another inode. The additional entry
        would outlast the user's membership of the group, in a file that others edit later."""
        entries = acl.decode(self.cluster_acl(value))
        own = self.own
        if own is None or (granted := _unseen_permissions(own, entries, inode.gid)) is None:
            return acl.encode(entries)
        rest = tuple(one for one in entries if not _names(one, own) or one.permissions & ~granted)
        if rest != entries and rest == _with_mask(acl.mode_bits(rest)):
            rest = tuple(entry for entry in rest if entry.tag is not Tag.MASK)
        return acl.encode(rest)

    def is_unseen_member(self, inode: Attributes) -> bool:
        """Whether the user is in the group of an inode, although the kernel does not know that."""
        return self.own is not None and inode.gid in self.own.unpaired

    def _is_only_member(self, inode: Attributes) -> bool:
        return self.is_unseen_member(inode) and inode.uid != self.acting_uid(inode.uid)

    def new_owner(
        self, uid: int | None, gid: int | None, inode: Attributes
    ) -> tuple[int | None, int | None]:
        """The cluster's ids for a chown(2) on a mount; None: no change. Raises NOT_PERMITTED for
        ids that the user of a personal machine cannot give."""
        own = self.own
        uid = None if uid is None else self.cluster_uid(uid)
        gid = None if gid is None else self.cluster_gid(gid)
        if own and (uid not in (None, inode.uid) or gid not in (None, inode.gid, *own.groups)):
            raise TideError(Code.NOT_PERMITTED, "another owner, or a group that the user is not in")
        return uid, gid


UNMAPPED = IdMap()
_NOBODY_ID = 65_534


def _names(entry: AclEntry, own: OwnUser) -> bool:
    return entry.tag is Tag.USER and entry.id == own.uid


def _with_mask(mode: int) -> Acl:
    """The ACL that is equivalent to a mode, with a mask."""
    tags = {Tag.USER_OBJ: 6, Tag.GROUP_OBJ: 3, Tag.MASK: 3, Tag.OTHER: 0}
    return tuple(AclEntry(tag, mode >> shift & 7) for tag, shift in tags.items())


def _unseen_permissions(own: OwnUser, entries: Acl, gid: int) -> int | None:
    """The permissions of all the user's groups; None if the kernel knows each of these groups."""
    by_group = [
        (entry.id if entry.tag is Tag.GROUP else gid, entry.permissions)
        for entry in entries
        if entry.tag in (Tag.GROUP, Tag.GROUP_OBJ)
    ]
    if own.unpaired.isdisjoint(group for group, _ in by_group):
        return None
    return reduce(or_, (permissions for group, permissions in by_group if group in own.groups))


def _renumbered(entries: Acl, users: dict[int, int], groups: dict[int, int]) -> bytes:
    """The encoded ACL with other ids, in the order that setfacl(1) gives it."""
    by_tag = {Tag.USER: users, Tag.GROUP: groups}
    renumbered = (
        entry._replace(id=by_tag.get(entry.tag, {}).get(entry.id, entry.id)) for entry in entries
    )
    return acl.encode(tuple(sorted(renumbered, key=lambda entry: (entry.tag, entry.id))))
