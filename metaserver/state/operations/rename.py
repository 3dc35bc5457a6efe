"""Rename: rename(2) and renameat2(2), atomic."""

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Rename, RenameDone, RenameFlags
from ....fs.messages.trash import Actor
from ....fs.snapshot_inodes import is_in_trash
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import Dentry, printable
from ..tables.inode import Inode
from .checks import (
    already_exists,
    check_link_limit,
    check_name,
    check_no_mount_point,
    check_no_snapshots,
    check_same_volume,
)
from .create import check_quotas
from .registry import Perform, operation

_FLAGS = int(RenameFlags.NOREPLACE | RenameFlags.EXCHANGE | RenameFlags.WHITEOUT)


class _Entry:
    """A name in a directory, and its inode if the name exists."""

    def __init__(self, tables: Tables, directory: Inode, name: bytes) -> None:
        self.directory = directory
        self.name = name
        self.dentry: Dentry | None = tables.names.find(directory, name)
        self.inode = None if self.dentry is None else tables.inodes.require(self.dentry.inode)

    def required(self) -> tuple[Dentry, Inode]:
        """Return the entry and the inode; raises NO_ENTRY if the name does not exist."""
        if self.dentry is None or self.inode is None:
            raise TideError(Code.NO_ENTRY, str(self))
        return self.dentry, self.inode

    def __str__(self) -> str:
        return f"{printable(self.name)} in directory {self.directory.number}"


@operation(Rename)
def rename(tables: Tables, request: Rename, payload: Buffer) -> Perform:
    """Rename an entry. NOREPLACE: EXISTS if the new name exists. EXCHANGE: both names must exist.
    WHITEOUT: a character device 0:0 gets the old name, for overlay file systems. CROSS_DEVICE
    between volumes, IN_USE for the root of a volume."""
    if is_in_trash(request.parent) or is_in_trash(request.new_parent):
        raise TideError(Code.CROSS_DEVICE, "what is in the trash is copied, as by mv(1)")
    check_name(request.name)
    check_name(request.new_name)
    flags = request.flags
    if flags & ~_FLAGS or (flags & RenameFlags.EXCHANGE and flags != RenameFlags.EXCHANGE):
        raise TideError(Code.INVALID, f"rename flags {flags:#x}")
    directory = tables.inodes.linked_directory(request.parent)
    new_directory = directory
    if request.new_parent != request.parent:
        new_directory = tables.inodes.linked_directory(request.new_parent)
    old = _Entry(tables, directory, request.name)
    new = _Entry(tables, new_directory, request.new_name)
    _, moved = old.required()
    if flags & RenameFlags.NOREPLACE and new.inode is not None:
        raise already_exists(new_directory, request.new_name)
    if flags == RenameFlags.EXCHANGE:
        new.required()
    for entry in (old, new):
        if entry.inode is not None:
            check_no_mount_point(entry.inode, str(entry))
    check_same_volume(moved, new_directory)
    if new.inode is not None and new.inode.number == moved.number:
        # POSIX: if both names are links to the same file, rename does nothing.
        same = moved.attributes()
        nothing = RenameDone(same, directory.attributes(), new_directory.attributes(), same)
        return lambda context: nothing
    if flags == RenameFlags.EXCHANGE:
        return _exchange(tables, old, new)
    return _move(
        tables,
        old,
        new,
        Actor(uid=Actor.of(payload).uid),
        whiteout=bool(flags & RenameFlags.WHITEOUT),
    )


def _move(tables: Tables, old: _Entry, new: _Entry, actor: Actor, *, whiteout: bool) -> Perform:
    old_dentry, moved = old.required()
    new_dentry = new.dentry
    displaced = new.inode
    _refuse_own_descendant(tables, moved, new.directory)
    if displaced is not None:
        _check_replaceable(moved, displaced, new)
        check_no_snapshots(tables, displaced, str(new))
    _check_parent_link_limit(old, new, moved, displaced)
    if whiteout:
        check_quotas(tables, old.directory, moved.uid, moved.gid)

    def perform(context: Context) -> Message:
        left = _make_whiteout(tables, old, moved, context) if whiteout else None
        if left is not None:
            tables.names.replace(old.directory, old.name, old_dentry, left, context.time_ns)
        else:
            tables.names.remove(old.directory, old.name, old_dentry, context.time_ns)
        if new_dentry is not None and displaced is not None:
            tables.trash.record_removal(
                new.directory, new.name, new_dentry, context, actor, is_replaced=True
            )
            tables.names.replace(new.directory, new.name, new_dentry, moved, context.time_ns)
            tables.inodes.lose_name(displaced, context)
        else:
            tables.names.add(new.directory, new.name, moved, context.time_ns)
        moved.changed(context.time_ns)
        return _put_all(tables, old, new, moved, displaced, left)

    return perform


def _make_whiteout(tables: Tables, old: _Entry, moved: Inode, context: Context) -> Inode:
    """The whiteout has the owner of the moved inode, and no permissions."""
    gid = old.directory.gid if old.directory.mode & acl.SET_GROUP_ID else moved.gid
    kind = Kind.CHARACTER_DEVICE
    volume = old.directory.volume
    left = tables.inodes.new(kind, 0, moved.uid, gid, context.time_ns, volume=volume)
    left.links = 1
    return left


def _exchange(tables: Tables, old: _Entry, new: _Entry) -> Perform:
    old_dentry, moved = old.required()
    new_dentry, other = new.required()
    _refuse_own_descendant(tables, moved, new.directory)
    _refuse_own_descendant(tables, other, old.directory)
    _check_parent_link_limit(old, new, moved, other)
    _check_parent_link_limit(new, old, other, moved)

    def perform(context: Context) -> Message:
        tables.names.replace(old.directory, old.name, old_dentry, other, context.time_ns)
        tables.names.replace(new.directory, new.name, new_dentry, moved, context.time_ns)
        moved.changed(context.time_ns)
        other.changed(context.time_ns)
        return _put_all(tables, old, new, moved, other)

    return perform


def _put_all(
    tables: Tables,
    old: _Entry,
    new: _Entry,
    moved: Inode,
    displaced: Inode | None,
    left: Inode | None = None,
) -> RenameDone:
    tables.inodes.put(moved)
    if left is not None:
        tables.inodes.put(left)
    if displaced is not None:
        tables.inodes.put(displaced)
    tables.inodes.put(old.directory)
    if new.directory is not old.directory:
        tables.inodes.put(new.directory)
        for inode in (moved, displaced):
            if inode is not None and inode.kind is Kind.DIRECTORY and inode.links:
                tables.trash.bins.moved(inode)
    return RenameDone(
        moved.attributes(),
        old.directory.attributes(),
        new.directory.attributes(),
        None if displaced is None else displaced.attributes(),
        None if left is None else left.attributes(),
    )


def _check_replaceable(moved: Inode, displaced: Inode, new: _Entry) -> None:
    """A directory can replace only an empty directory, any other inode only a non-directory."""
    if moved.kind is not Kind.DIRECTORY:
        if displaced.kind is Kind.DIRECTORY:
            raise TideError(Code.IS_A_DIRECTORY, str(new))
    elif displaced.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY, str(new))
    elif displaced.size:
        raise TideError(Code.NOT_EMPTY, f"{new} has {displaced.size} entries")


def _check_parent_link_limit(old: _Entry, new: _Entry, moved: Inode, leaving: Inode | None) -> None:
    """A directory that moves to another parent adds a link there, unless it replaces a
    directory."""
    if moved.kind is not Kind.DIRECTORY or old.directory is new.directory:
        return
    if leaving is None or leaving.kind is not Kind.DIRECTORY:
        check_link_limit(new.directory)


def _refuse_own_descendant(tables: Tables, moved: Inode, new_directory: Inode) -> None:
    """Raise INVALID when ``new_directory``, of the same volume, is ``moved`` or lies below it.

    The walks up from the old and the new parent alternate, and end where they meet. So the cost
    depends on the distance of the move, and not on the depth.
    """
    if moved.kind is not Kind.DIRECTORY:
        return
    old, new = moved.parent, new_directory.number
    above_old, above_new = {old, moved.volume}, {new}
    while new not in above_old:
        if new == moved.number:
            raise TideError(
                Code.INVALID, f"directory {moved.number} cannot move into itself or below"
            )
        if old in above_new:
            return
        above_new.add(new := tables.inodes.require(new).parent)
        if old != moved.volume and (ancestor := tables.inodes.get(old)) is not None:
            above_old.add(old := ancestor.parent)
