"""Unlink and RemoveDirectory remove a name. Reap deletes what nothing refers to any more."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Removed, RemoveDirectory, Unlink
from ....fs.messages.trash import Actor
from ....fs.snapshot_inodes import is_in_trash
from ..effects import ChunksDropped, Context
from ..entries import Reap
from ..tables.catalog import Tables
from ..tables.dentries import Dentry, printable
from ..tables.inode import Inode
from .checks import check_name, check_no_mount_point, check_no_snapshots
from .registry import Perform, operation, unconditional
from .trash import discard


@operation(Unlink)
def unlink(tables: Tables, request: Unlink, payload: Buffer) -> Perform:
    """Remove a name. Raises IS_A_DIRECTORY for a directory, as on Linux."""
    if is_in_trash(request.parent):
        return discard(tables, request.parent, request.name, Actor.of(payload), is_directory=False)
    check_name(request.name)
    directory = tables.inodes.linked_directory(request.parent)
    dentry = tables.names.require(directory, request.name)
    inode = tables.inodes.require(dentry.inode)
    if inode.kind is Kind.DIRECTORY:
        raise TideError(
            Code.IS_A_DIRECTORY, f"{printable(request.name)} in directory {directory.number}"
        )
    return removal(tables, directory, request.name, dentry, inode, payload)


def removal(
    tables: Tables, directory: Inode, name: bytes, dentry: Dentry, inode: Inode, payload: Buffer
) -> Perform:
    """Return the perform phase that removes a name and replies with the new attributes."""

    def perform(context: Context) -> Message:
        tables.trash.record_removal(directory, name, dentry, context, Actor.of(payload))
        tables.names.remove(directory, name, dentry, context.time_ns)
        tables.inodes.lose_name(inode, context)
        tables.inodes.put(inode)
        tables.inodes.put(directory)
        return Removed(inode.attributes(), directory.attributes())

    return perform


@operation(RemoveDirectory)
def remove_directory(tables: Tables, request: RemoveDirectory, payload: Buffer) -> Perform:
    """Remove a directory. NOT_A_DIRECTORY, NOT_EMPTY, or IN_USE for the root of a volume."""
    if is_in_trash(request.parent):
        return discard(tables, request.parent, request.name, Actor.of(payload), is_directory=True)
    check_name(request.name)
    directory = tables.inodes.linked_directory(request.parent)
    dentry = tables.names.require(directory, request.name)
    inode = tables.inodes.require(dentry.inode)
    where = f"{printable(request.name)} in directory {directory.number}"
    if inode.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY, where)
    check_no_mount_point(inode, where)
    if inode.size:
        raise TideError(Code.NOT_EMPTY, f"{where} has {inode.size} entries")
    check_no_snapshots(tables, inode, where)
    return removal(tables, directory, request.name, dentry, inode, payload)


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
    dropped += tables.retention.sweep_snapshots(left)
    dropped += tables.retention.sweep_pins(left)
    tables.trash.sweep(left, context)
    context.effects.extend(ChunksDropped.each(dropped))


def _drop(tables: Tables, inode: Inode) -> None:
    number = inode.number
    tables.xattrs.drop_all(number)
    tables.locks.drop_inode(number)
    tables.inline.set(inode, b"")
    tables.inodes.drop_orphan(inode)
