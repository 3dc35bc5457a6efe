"""The names of inodes, for commands that print them.

GetNames reads back references. Where there are none, FindNames searches all names, one part at a
time.
"""

from .base import Message, Request, method


class FoundName(Message):
    """One name of an inode."""

    inode: int
    directory: int
    name: bytes


class FoundNames(Message):
    """The names that were found, and the last name examined, after which the next request
    continues.

    ``end``: all names were examined.
    """

    found: list[FoundName]
    directory: int
    name: bytes
    end: bool


@method(0x0110)
class FindNames(Request[FoundNames]):
    """The names of these inodes among the ``count_max`` names that follow ``name`` in
    ``directory``.

    Names are in the order of their directory's number, then of their bytes. An empty name is before
    all others in the directory. A directory has one name, in its parent.

    ``snapshot``: the number of the snapshot to search (`fs/snapshot_inodes.py`).
    """

    inodes: list[int]
    directory: int
    name: bytes
    count_max: int
    snapshot: int = 0


class NamesOfInodes(Message):
    """All remaining names of the first ``done`` inodes of the request, and those of the next inode
    up to the link with this ``directory`` and ``cookie``."""

    found: list[FoundName]
    done: int
    directory: int
    cookie: int


@method(0x0904)
class GetNames(Request[NamesOfInodes]):
    """A bounded number of the names of these inodes. Those of the first inode begin after the link
    with this ``directory`` and ``cookie``. ``snapshot``: as in FindNames.

    NOT_SUPPORTED for a snapshot from before the migration to cluster version 3.
    """

    inodes: list[int]
    snapshot: int = 0
    directory: int = 0
    cookie: int = 0
