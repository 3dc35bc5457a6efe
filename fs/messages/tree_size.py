"""The recursive size of a directory, for `tidefs du`."""

from .base import Message, Request, method


class TreeTotals(Message):
    """All inodes below a directory. ``occupied_bytes`` is what du(1) adds up, ``apparent_bytes``
    the sum of the sizes of the ``files``, which are all inodes but directories.

    ``exact`` False: changes of the last seconds may be missing.
    """

    occupied_bytes: int
    apparent_bytes: int
    files: int
    directories: int
    exact: bool
    referrals: int = 0
    """The number of referrals below the directory, whose files the totals omit."""


@method(0x0905)
class GetTreeSize(Request[TreeTotals]):
    """The size of a directory. NOT_SUPPORTED in snapshots and in the trash."""

    inode: int
