"""Link and Replace: a file gets another name, or its first if it was created without one."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Link
from ....fs.messages.replace import Replace, Replaced
from ....fs.messages.trash import Actor
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import printable
from .checks import already_exists, check_link_limit, check_name, check_same_volume
from .create import add_entry
from .registry import Perform, operation


@operation(Link)
def link(tables: Tables, request: Link, payload: Buffer) -> Perform:
    """Add a hard link. Raises NOT_PERMITTED for a directory, NO_ENTRY for an inode that has lost
    its last name, CROSS_DEVICE for an inode of another volume."""
    check_name(request.name)
    inode = tables.inodes.require(request.inode)
    if inode.kind is Kind.DIRECTORY:
        raise TideError(Code.NOT_PERMITTED, f"inode {inode.number} is a directory")
    if not tables.inodes.is_linkable(inode):
        raise TideError(Code.NO_ENTRY, f"inode {inode.number} lost its last name")
    check_link_limit(inode)
    directory = tables.inodes.linked_directory(request.parent)
    check_same_volume(inode, directory)
    if tables.names.find(directory, request.name) is not None:
        raise already_exists(directory, request.name)

    def perform(context: Context) -> Message:
        tables.inodes.gain_name(inode, context.time_ns)
        return add_entry(tables, directory, request.name, inode, context)

    return perform


@operation(Replace)
def replace(tables: Tables, request: Replace, payload: Buffer) -> Perform:
    """Apply ``Replace``. The trash retains the displaced inode, as after a Rename."""
    name = request.name
    check_name(name)
    inode = tables.inodes.file(request.inode)
    if inode.links or not tables.inodes.is_linkable(inode):
        raise TideError(Code.INVALID, f"inode {inode.number} is not waiting for its first name")
    directory = tables.inodes.linked_directory(request.parent)
    check_same_volume(inode, directory)
    where = f"{printable(name)} in directory {directory.number}"
    dentry = tables.names.find(directory, name)
    if dentry is None:
        raise TideError(Code.LAYOUT_CHANGED, f"{where} does not exist")
    displaced = tables.inodes.require(dentry.inode)
    if displaced.kind is Kind.DIRECTORY:
        raise TideError(Code.IS_A_DIRECTORY, where)
    expected = request.old_inode, request.old_version
    if request.old_inode and expected != (displaced.number, displaced.data_version):
        raise TideError(Code.LAYOUT_CHANGED, f"{where} has another version")

    def perform(context: Context) -> Message:
        tables.inodes.gain_name(inode, context.time_ns)
        actor = Actor(uid=Actor.of(payload).uid)
        tables.trash.record_removal(directory, name, dentry, context, actor, is_replaced=True)
        tables.names.replace(directory, name, dentry, inode, context.time_ns)
        tables.inodes.lose_name(displaced, context)
        for changed in (inode, displaced, directory):
            tables.inodes.put(changed)
        return Replaced(inode.attributes(), directory.attributes(), displaced.attributes())

    return perform
