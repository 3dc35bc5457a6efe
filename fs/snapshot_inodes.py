"""The inode numbers of what is in snapshots. Pure.

An inode has its own number in a snapshot, with the number of the snapshot in the bits above. Number
0 stands for the directory ``.snapshots`` of an inode, which has all snapshots of it.

The bins of the trash are numbered in the same way, from ``TRASH`` on, which stands for ``.trash``.
"""

NAME = b".snapshots"
TRASH_NAME = b".trash"
HIDDEN = frozenset({NAME, TRASH_NAME})
"""These names can be looked up, and are in no listing."""

FIRST = 1 << 54
"""Behind these numbers are those that clients give to what they make without servers
(`client/disconnected/records.py`)."""
INODE_END = 1 << 42
"""Inodes with higher numbers would not fit."""
DIRECTORY = 0
NUMBER_END = FIRST // INODE_END
TRASH = NUMBER_END // 2
"""Snapshots have lower numbers, and bins higher ones."""


def is_in_snapshot(inode: int) -> bool:
    """Whether this is the number of something that cannot be changed."""
    return FIRST <= inode < 2 * FIRST


def inode_in(snapshot: int, inode: int) -> int:
    """The number of an inode in a snapshot."""
    return FIRST + snapshot * INODE_END + inode


def split(inode: int) -> tuple[int, int]:
    """The number of the snapshot, and that of the inode outside of it."""
    return divmod(inode - FIRST, INODE_END)


def is_in_trash(inode: int) -> bool:
    """Whether this is the number of something that was deleted, or of what leads to it."""
    return FIRST + TRASH * INODE_END <= inode < 2 * FIRST
