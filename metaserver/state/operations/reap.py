"""Reap: delete unopened orphans, detached chunks, and the records of removed snapshots."""

from ..effects import ChunksDropped, Context
from ..entries import Reap
from ..tables.catalog import Tables
from ..tables.inode import Inode
from .registry import unconditional


@unconditional(Reap)
def reap(tables: Tables, request: Reap, context: Context) -> None:
    """Apply ``Reap``, ignoring inodes that are not orphans. If there are too many chunks for one
    entry, they are detached: repeat the request until none are left."""
    dropped: list[int] = []
    left = tables.chunks.dropped_at_once
    for number in request.inodes:
        if tables.inodes.is_orphan(number):
            inode = tables.inodes.require(number)
            if tables.trash.take(inode):
                continue
            handles, count = tables.chunks.drop_all(inode, left)
            _drop(tables, inode)
            dropped += handles
            left -= count
    dropped += tables.chunks.sweep(left)
    dropped += tables.chunks.sweep_snapshots(left)
    dropped += tables.chunks.sweep_pins(left)
    tables.trash.sweep(left, context)
    context.effects.extend(ChunksDropped.each(dropped))


def _drop(tables: Tables, inode: Inode) -> None:
    number = inode.number
    tables.xattrs.drop_all(number)
    tables.locks.drop_inode(number)
    tables.inline.set(inode, b"")
    tables.inodes.drop_orphan(inode)
