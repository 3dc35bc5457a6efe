"""Replace: a file that was created without a name takes the name of another file."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.replace import Replace, Replaced
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..versions import REPLACEMENT
from .checks import check_name, check_same_volume
from .registry import Perform, operation


def check_available(tables: Tables) -> None:
    """Raise the error of release 0.2 while the group may have members of that release."""
    if tables.totals.version < REPLACEMENT:
        raise TideError(Code.UNKNOWN_METHOD, f"Replace needs cluster version {REPLACEMENT}")


@operation(Replace)
def replace(tables: Tables, request: Replace, payload: Buffer) -> Perform:
    """Apply ``Replace``. The trash retains the displaced inode, as after a Rename."""
    check_available(tables)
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
        tables.trash.record_removal(directory, name, dentry, context, is_replaced=True)
        tables.names.replace(directory, name, dentry, inode, context.time_ns)
        tables.inodes.lose_name(displaced, context)
        for changed in (inode, displaced, directory):
            tables.inodes.put(changed)
        return Replaced(inode.attributes(), directory.attributes(), displaced.attributes())

    return perform
