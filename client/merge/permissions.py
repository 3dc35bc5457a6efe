"""Compares permissions without knowing the members of groups."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from ...fs import acl
from ...fs.attributes import Attributes, Kind
from ...fs.messages.meta import Change, SetAttributes, SetXattr

OWNER_ONLY = 0o700
FIELDS = "mode", "uid", "gid"


class Permissions(NamedTuple):
    """All that decides the access to an inode."""

    is_directory: bool
    mode: int
    uid: int
    gid: int
    access_acl: bytes | None
    unread_acl: int = 0
    """Not 0 if it may have an ACL that was not read. Equal numbers stand for equal entries."""

    @staticmethod
    def of(inode: Attributes, xattrs: Mapping[bytes, bytes]) -> Permissions:
        is_directory = inode.kind is Kind.DIRECTORY
        return Permissions(is_directory, inode.mode, inode.uid, inode.gid, xattrs.get(acl.ACCESS))

    def after(self, request: Change[Any]) -> Permissions:
        """These permissions after a change of the attributes, or of the access ACL."""
        if isinstance(request, SetAttributes):
            wanted = {field: getattr(request, field) for field in FIELDS}
            return self._replace(**{field: new for field, new in wanted.items() if new is not None})
        if not isinstance(request, SetXattr) or not (entries := acl.decode(request.value)):
            return self._replace(access_acl=None, unread_acl=0)
        mode = self.mode & ~acl.PERMISSIONS | acl.mode_bits(entries)
        stored = None if acl.is_minimal(entries) else request.value
        return self._replace(mode=mode, access_acl=stored, unread_acl=0)

    @property
    def readers(self) -> int:
        """The bits of the mode that let the group or others read. Reading a file counts as both
        listing and searching a directory, so that the two kinds can be compared."""
        return self.mode & 0o055 if self.is_directory else (self.mode & 0o044) * 5 // 4

    @property
    def is_public(self) -> bool:
        """Whether everybody may read."""
        return self.access_acl is None and not self.unread_acl and self.readers == 0o055

    def exceeds(self, other: Permissions) -> bool:
        """Whether somebody may be able to read under these permissions, but not under ``other``.
        The owner of an inode counts as a member of its group."""
        if other.is_public:
            return False
        if self.uid != other.uid and not (self.gid == other.gid and other.readers & 0o040):
            return True
        return bool(self.readers & ~(other.readers if self.has_classes_of(other) else 0))

    def has_classes_of(self, other: Permissions) -> bool:
        """Whether the bits for the group and for others apply to the same users in both."""
        return self.gid == other.gid and self._entries() == other._entries()

    def _entries(self) -> acl.Acl | int:
        if self.access_acl is None:
            return self.unread_acl
        return acl.with_mode(acl.decode(self.access_acl), 0)

    def within(self, other: Permissions) -> int:
        """This mode, without the bits by which these permissions exceed ``other``."""
        if not self.exceeds(other):
            return self.mode
        mode = self.mode & (other.mode | ~0o077)
        return mode & ~0o077 if self._replace(mode=mode).exceeds(other) else mode


def may_have_other_readers(
    before: Attributes, now: Attributes, *, compares_revisions: bool = True
) -> bool:
    """Whether an inode has got other permissions or another hard link, or may have another ACL.
    ``compares_revisions``: both states are from the servers, which count each change of an ACL."""
    is_revised = before.change - before.data_version != now.change - now.data_version
    return (
        Permissions.of(before, {}) != Permissions.of(now, {})
        or (now.kind is Kind.FILE and now.links > before.links)
        or (compares_revisions and is_revised and (before.has_xattrs or now.has_xattrs))
    )


def may_still_write(before: Attributes, now: Attributes) -> bool:
    """Whether the user who could write at ``before`` can still write at ``now``.

    The kernel checks permissions, not the servers, and the log does not record which user made a
    change. The user is assumed to be the first of owner, group and others with write permission.
    """
    if (before.mode, before.uid, before.gid) == (now.mode, now.uid, now.gid):
        return True
    if before.mode & 0o200:
        bits = 0o200 if now.uid == before.uid else 0o020 if now.gid == before.gid else 0o002
    elif before.mode & 0o020:
        bits = 0o020 if now.gid == before.gid else 0o002
    else:
        bits = 0o002 if before.mode & 0o002 else 0
    return not bits or bool(now.mode & bits)
