"""MakeSymlink: create a symbolic link."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import MakeSymlink
from ....fs.replicated_limits import SYMLINK_MAX_BYTES
from ..effects import Context
from ..tables.catalog import Tables
from .new_inode import add_entry, check_new_entry, make_inode
from .registry import Perform, operation

_MODE = 0o777  # symlink(7): the permissions of a link are never used


@operation(MakeSymlink)
def make_symlink(tables: Tables, request: MakeSymlink, payload: Buffer) -> Perform:
    """Create a symbolic link. Its size is the length of its target (POSIX lstat)."""
    target = request.target
    if len(target) > SYMLINK_MAX_BYTES:
        raise TideError(
            Code.NAME_TOO_LONG,
            f"a link's target has at most {SYMLINK_MAX_BYTES} bytes, not {len(target)}",
        )
    if not target or b"\0" in target:
        raise TideError(Code.INVALID, "a link's target is not empty and has no NUL")
    uid, gid = request.uid, request.gid
    directory = check_new_entry(
        tables, request.parent, request.name, _MODE, uid, gid, stored_bytes=len(target)
    )

    def perform(context: Context) -> Message:
        inode = make_inode(tables, directory, Kind.SYMLINK, _MODE, uid, gid, context)
        inode.size = len(target)
        tables.inline.set(inode, target)
        return add_entry(tables, directory, request.name, inode, context)

    return perform
