"""A directory's consistency mode, which SetXattr and RemoveXattr change under a special name.

The mode is a field of the inode, so each reply has it among the attributes. Entries of the
directory do not inherit the field: clients use the mode of a file's nearest ancestor that has one.
"""

from ....fs.attributes import MODE_XATTR, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Node, XattrFlags
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.inode import Inode
from .checks import check_caching
from .registry import Perform


def change_caching(
    tables: Tables, inode: Inode, value: bytes, flags: int = XattrFlags.NONE
) -> Perform:
    """Set the consistency mode of a directory; an empty ``value`` removes it. Flags are as in
    SetXattr. The mode of a volume is the mode of its root."""
    mode = value.decode("ascii", "replace")
    if inode.kind is not Kind.DIRECTORY:
        raise TideError(
            Code.NOT_A_DIRECTORY, f"inode {inode.number}: a file has the mode of its directory"
        )
    check_caching(mode)
    if inode.caching and flags & XattrFlags.CREATE:
        raise TideError(Code.EXISTS, f"directory {inode.number} has the mode {inode.caching}")
    if not inode.caching and (flags & XattrFlags.REPLACE or not mode):
        raise TideError(
            Code.NO_ATTRIBUTE, f"attribute {printable(MODE_XATTR)} of directory {inode.number}"
        )

    def perform(context: Context) -> Message:
        inode.caching = mode
        inode.changed(context.time_ns)
        tables.inodes.put(inode)
        if inode.number == inode.volume:
            volume = tables.volumes.get(inode.volume)
            volume.mode = mode
            tables.volumes.put(volume)
        return Node(inode.attributes())

    return perform
