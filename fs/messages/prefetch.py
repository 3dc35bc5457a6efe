"""Requests that fetch parts of a tree before a program needs them.

The leader answers each immediately and with bounded work. It omits what the client may not read,
and what it could answer only after a recall.
"""

from .base import Message, Request, method
from .meta import Grant, Layout, Listing


class Listings(Message):
    """The first page of each of several directories, in the order of a depth-first walk.

    ``inodes``: the directories with which the walk continues. ``leased`` applies to all listings.
    """

    listings: list[Listing]
    inodes: list[int]
    leased: Grant = False


@method(0x0C70)
class ReadTree(Request[Listings]):
    """List these directories and those below them, as far as they can be leased immediately.

    The walk ends before its size exceeds ``size_max``, or TREE_SIZE_MAX. Each entry counts 1, and
    each directory TREE_DIRECTORY_SIZE more. The first listing may have a full page regardless. The
    walk does not descend into a directory that has its own consistency mode, and lists neither
    ``.snapshots`` nor the trash. At most TREE_ROOTS_MAX ``inodes``.
    """

    inodes: list[int]
    size_max: int


class Layouts(Message):
    """Read layouts of the first chunks of several files."""

    layouts: list[Layout]


@method(0x0C71)
class GetLayouts(Request[Layouts]):
    """Locate the first chunk of each of these files, if it can be read immediately. At most
    GET_CONTENTS_FILES_MAX."""

    inodes: list[int]
