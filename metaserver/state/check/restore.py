"""Recreates the missing record of an inode to which other records still refer."""

from ....fs.attributes import Kind
from .. import keys
from ..entries import RecordChange
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE
from ..tables.inode import Inode


def restored(tables: Tables, number: int, kind: Kind, directory: Inode | None) -> RecordChange:
    """Return a new inode record that only root can access: the former permissions are unknown. The
    next check corrects derived fields such as the size. ``directory``: where the inode has a
    name."""
    time_ns = tables.totals.wall_ns or tables.totals.time_ns
    is_directory = kind is Kind.DIRECTORY
    mode, links = (0o700, 2) if is_directory else (0o600, 1)
    inode = Inode(number, kind, mode, links, 0, 0, 0, 0, 0, time_ns, time_ns, time_ns, xattrs=0)
    inode.next_cookie = FIRST_COOKIE if is_directory else 0
    if tables.kv.get(keys.numbered(keys.VOLUME, number)) is not None:
        inode.volume, inode.parent = number, directory.number if directory else number
    elif directory is not None:
        inode.volume = directory.volume
        inode.parent = directory.number if is_directory else 0
    return RecordChange(keys.numbered(keys.INODE, number), None, inode.packed())
