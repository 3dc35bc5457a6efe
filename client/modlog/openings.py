"""What a change of a directory's permissions shows to new readers. Does no I/O.

A replayed `chmod 755` must not show what another client has meanwhile put below a private
directory. The change names only the directory, so its record also has the versions of all inodes
below. A mount that does not know them all sends the change at once, so that it is never replayed.
"""

from ...fs.attributes import Attributes, Kind
from ...fs.replicated_limits import GUARDS_MAX
from ..cache.attributes import AttributesCache
from ..cache.dentries import DentryCache
from .readers import has_more_readers

OPENED_MAX = GUARDS_MAX * 7 // 8
"""Each of these inodes needs a guard, and so do the directories above them."""


def opens_directory(before: Attributes, after: Attributes) -> bool:
    """Whether new attributes of a directory may give the inodes below it more readers."""
    is_same = (before.mode, before.uid, before.gid) == (after.mode, after.uid, after.gid)
    if is_same or not before.size:
        return False
    return before.has_xattrs or has_more_readers(after, before)


def leased_below(
    top: Attributes, attributes: AttributesCache, names: DentryCache
) -> tuple[Attributes, ...] | None:
    """All inodes below a directory. None: there are too many, or leases do not guarantee them."""
    found: list[Attributes] = []
    directories = [top]
    leased = attributes.leases.readable
    for directory in directories:
        if len(found) + directory.size > OPENED_MAX:
            return None
        children = names.children(directory.inode, directory.data_version)
        if children is None:
            return None
        for inode in children:
            known = attributes.peek(inode)
            if known is None or known.changing or inode not in leased:
                return None
            found.append(known.attributes)
            if known.attributes.kind is Kind.DIRECTORY and known.attributes.size:
                directories.append(known.attributes)
    return tuple(found)
