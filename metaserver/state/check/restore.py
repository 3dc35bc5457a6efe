"""Inodes that lost their own record, and others still refer to them."""

from ....fs.attributes import Kind
from ....fs.codec import pack
from .. import keys
from ..entries import RecordChange
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE
from ..tables.inode import Inode


def restored(tables: Tables, number: int, kind: Kind, directory: Inode | None) -> RecordChange:
    """A new record, for root only: who could use the file before is not known. The next check
    corrects what follows from others, such as its size. ``directory``: where it has a name."""
    time_ns = tables.totals.wall_ns or tables.totals.time_ns
    is_directory = kind is Kind.DIRECTORY
    mode, links = (0o700, 2) if is_directory else (0o600, 1)
    made = Inode(number, kind, mode, links, 0, 0, 0, 0, 0, time_ns, time_ns, time_ns, xattrs=0)
    made.next_cookie = FIRST_COOKIE if is_directory else 0
    if tables.kv.get(keys.numbered(keys.VOLUME, number)) is not None:
        made.volume, made.parent = number, directory.number if directory else number
    elif directory is not None:
        made.volume = directory.volume
        made.parent = directory.number if is_directory else 0
    return RecordChange(keys.numbered(keys.INODE, number), None, pack(made))
