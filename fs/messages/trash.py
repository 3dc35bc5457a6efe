"""Restoring from the trash, and its index (method numbers 0x073.)."""

from ..attributes import Attributes
from ..codec import Buffer
from .base import Message, method
from .meta import Change

INDEX_XATTR = b"user.tidefs.trash."
"""This prefix and a decimal cookie name an extended attribute of each directory in the trash. Its
value is the packed ``TrashIndex`` of the entries after the cookie. The kernel allows only users who
may list the directory to read it (xattr(7))."""


_PROCESS_BYTES = 4


def process_payload(process: int) -> tuple[bytes, ...]:
    """The payload of an Unlink or a RemoveDirectory: the process id of its caller, if known."""
    return (process.to_bytes(_PROCESS_BYTES, "big"),) if process else ()


def process_in(payload: Buffer) -> int:
    """The process id in such a payload; 0: none."""
    return int.from_bytes(payload, "big") if len(payload) == _PROCESS_BYTES else 0


class IndexEntry(Message):
    """One name in a directory of the trash.

    ``original``: the name that was deleted; it differs from ``name`` for an earlier version.
    ``deleted_ns``: the cluster's time of the deletion, which only orders and spaces deletions.
    ``is_deleted``: False for a directory that only leads to deleted names. ``is_replaced``: a
    rename has given the name to another inode. ``process``: the id of the deleting process; 0:
    unknown.
    """

    name: bytes
    original: bytes
    cookie: int
    is_directory: bool
    is_deleted: bool
    is_replaced: bool
    deleted_ns: int
    process: int = 0


class TrashIndex(Message):
    """Some entries, in the order of their cookies."""

    entries: list[IndexEntry]
    end: bool


class Restored(Message):
    """The restored inode and its directory. ``source``: the number that the inode has in the trash.
    ``displaced``: the inode that had the name."""

    attributes: Attributes
    parent: Attributes
    source: int
    displaced: Attributes | None = None


@method(0x0730)
class Restore(Change[Restored]):
    """rename(2) of a name in the trash to a directory of the same volume. No data is copied.

    A directory is created empty: ``RestoreEntries`` fills it. ``flags``: only NOREPLACE.
    CROSS_DEVICE if the name can only be copied, OVER_QUOTA.
    """

    parent: int
    name: bytes
    new_parent: int
    new_name: bytes
    flags: int


class RestoredEntries(Message):
    """One batch of a restore. ``directory``: the directory being filled. ``restored``: the inodes
    that were linked into it. ``subdirectories``: the name and trash inode number of each directory
    to fill next. Continue after ``cookie`` until ``end``."""

    directory: Attributes
    restored: list[Attributes]
    subdirectories: list[tuple[bytes, int]]
    cookie: int
    end: bool


@method(0x0731)
class RestoreEntries(Change[RestoredEntries]):
    """Move the next entries after ``cookie`` from a directory in the trash to the directory that
    its restoration has created. Earlier versions stay in the trash, as do names that exist by now.

    It completes a ``Restore`` whose permissions were checked, and needs none of its own. INVALID if
    the directory is not being restored.
    """

    inode: int
    cookie: int
