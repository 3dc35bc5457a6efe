"""The inode numbers of snapshots and of the trash. Does no I/O.

A *view* is a read-only tree: a snapshot, or a part of the trash. An inode in a view has its own
number in the low bits, and the number of the view in the bits above.

| view                       | contents                                                    |
|----------------------------|-------------------------------------------------------------|
| DIRECTORY                  | the directory ``.snapshots`` of an inode                    |
| 1 to TRASH - 1             | a snapshot                                                  |
| TRASH                      | the directory ``.trash`` of a volume                        |
| up to TRASH_FILES - 1      | an hour of trash that cluster version 2 has written         |
| TRASH_FILES                | deleted inodes other than directories                       |
| TRASH_DIRECTORIES          | directories in the trash, which have numbers of their own   |
| NUMBER_END to EXTENDED_END | a snapshot, from cluster version 3 on, in a range below FIRST |
"""

NAME = b".snapshots"
TRASH_NAME = b".trash"
TRASH_ALIAS = b".tidefs-trash"
"""Leads to the trash also in a volume that has a real ``.trash``."""
TRASH_NAMES = frozenset({TRASH_NAME, TRASH_ALIAS})
HIDDEN = TRASH_NAMES | {NAME}
"""These names can be looked up, but are not listed."""

FIRST = 1 << 54
"""Twice this number is the first one that clients give to inodes that they create offline
(`client/coda/tree/records.py`)."""
INODE_END = 1 << 42
"""The limit on inode numbers that can be encoded in a view."""
DIRECTORY = 0
NUMBER_END = FIRST // INODE_END
TRASH = NUMBER_END // 2
TRASH_FILES = NUMBER_END - 2
TRASH_DIRECTORIES = NUMBER_END - 1

EXTENDED_FIRST = FIRST // 2
EXTENDED_INODE_END = 1 << 39
"""The limit on inode numbers that can be encoded in a view of the extended range."""
EXTENDED_END = NUMBER_END + EXTENDED_FIRST // EXTENDED_INODE_END


def is_in_snapshot(inode: int) -> bool:
    """Whether the inode belongs to any view, and is therefore read-only."""
    return EXTENDED_FIRST <= inode < 2 * FIRST


def inode_in(view: int, inode: int) -> int:
    """The number of an inode in a view."""
    if view < NUMBER_END:
        return FIRST + view * INODE_END + inode
    return EXTENDED_FIRST + (view - NUMBER_END) * EXTENDED_INODE_END + inode


def split(inode: int) -> tuple[int, int]:
    """Split the number of an inode in a view into the view and the original inode number."""
    if EXTENDED_FIRST <= inode < FIRST:
        view, inode = divmod(inode - EXTENDED_FIRST, EXTENDED_INODE_END)
        return NUMBER_END + view, inode
    return divmod(inode - FIRST, INODE_END)


def is_in_trash(inode: int) -> bool:
    """Whether this is the number of a deleted inode, or of a directory that leads to one."""
    return FIRST + TRASH * INODE_END <= inode < 2 * FIRST


def is_hidden(inode: int) -> bool:
    """Whether the inode is a ``.snapshots`` directory or in the trash. No listing of an ordinary
    directory leads there."""
    return FIRST <= inode < FIRST + INODE_END or is_in_trash(inode)
