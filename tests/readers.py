"""Who can read a file, for the privacy oracles of `planner_check/` and `replay_check/`.

It evaluates the access check of acl(5) for sample users, and shares no comparison with the product.
All inodes have one owner, who is none of these users.
"""

from functools import cache
from typing import NamedTuple

from tidefs.fs import acl

OWN_GROUP, OTHER_GROUP = 1_000, 2_000
GUEST = 3_000
"""The user whom an ACL names."""
READ, SEARCH = 4, 1


class Reader(NamedTuple):
    uid: int
    groups: tuple[int, ...]


STRANGER = Reader(4_000, ())
READERS = (
    STRANGER,
    Reader(4_000, (OWN_GROUP,)),
    Reader(4_000, (OTHER_GROUP,)),
    Reader(4_000, (OWN_GROUP, OTHER_GROUP)),
    Reader(GUEST, ()),
)


class Access(NamedTuple):
    """The permissions of an inode. ``group_entry``: that of the owning group in an ACL that also
    lets ``GUEST`` read and search; None without an ACL."""

    bits: int
    group: int = OWN_GROUP
    group_entry: int | None = None

    @classmethod
    @cache
    def of(cls, mode, gid, encoded_acl):
        entries = {one.tag: one.permissions for one in acl.decode(encoded_acl or acl.encode(()))}
        return cls(mode, gid, entries.get(acl.Tag.GROUP_OBJ))

    def admits(self, reader, wanted):
        middle = self.bits >> 3
        if self.group_entry is not None and reader.uid == GUEST:
            return middle & wanted
        if self.group in reader.groups:
            return middle & wanted & (7 if self.group_entry is None else self.group_entry)
        return self.bits & wanted

    def with_guest(self):
        """After ``setfacl -m u:GUEST:rx``, which also widens the mask."""
        entry = self.bits >> 3 & 7 if self.group_entry is None else self.group_entry
        return Access(self.bits & ~0o070 | (entry | READ | SEARCH) << 3, self.group, entry)

    def encoded_acl(self):
        entries = (
            acl.AclEntry(acl.Tag.USER_OBJ, self.bits >> 6 & 7),
            acl.AclEntry(acl.Tag.USER, READ | SEARCH, GUEST),
            acl.AclEntry(acl.Tag.GROUP_OBJ, self.group_entry),
            acl.AclEntry(acl.Tag.MASK, self.bits >> 3 & 7),
            acl.AclEntry(acl.Tag.OTHER, self.bits & 7),
        )
        return acl.encode(entries)
