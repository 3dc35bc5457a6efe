"""SetAttributes: chmod, chown, truncate and utimens in one request.

A change of owner or group clears set-user-id and similar privileges for every caller (chown(2)),
unless the request also has a new mode. A change of the content clears them only for some callers,
which the client indicates.
"""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Node, SetAttributes
from ....fs.messages.quotas import Used
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.inode import Inode
from ..tables.quotas import Credit
from .checks import check_mode, check_owner, check_size, check_time
from .permissions import kill_privileges, set_mode
from .registry import Perform, operation
from .resize import resize, stored_bytes_at


@operation(SetAttributes)
def set_attributes(tables: Tables, request: SetAttributes, payload: Buffer) -> Perform:
    """Set attributes. A size updates mtime unless the request has one; ctime is always updated."""
    _check(request)
    if request.size is None:
        inode = tables.inodes.require(request.inode)
    else:
        inode = tables.inodes.file(request.inode)
    _check_quotas(tables, inode, request)

    def perform(context: Context) -> Message:
        if request.size is not None:
            if request.size != inode.size:
                resize(tables, inode, request.size, context)
                inode.data_version += 1
                tables.inodes.note_content(inode)
            inode.mtime_ns = context.time_ns
        _set_mode_and_owner(tables, inode, request)
        _set_times(inode, request, context.time_ns)
        inode.changed(context.time_ns)
        tables.inodes.put(inode)
        return Node(inode.attributes())

    return perform


def _check(request: SetAttributes) -> None:
    check_mode(request.mode or 0)
    check_owner(request.uid or 0, request.gid or 0)
    check_size(request.size)
    check_time(request.atime_ns)
    check_time(request.mtime_ns)
    if (request.atime_now and request.atime_ns is not None) or (
        request.mtime_now and request.mtime_ns is not None
    ):
        raise TideError(Code.INVALID, "a time is given, or it is now; not both")


def _check_quotas(tables: Tables, inode: Inode, request: SetAttributes) -> None:
    """Check the quotas. A new user or group is charged for the whole inode, the other owners for
    its growth."""
    uid = inode.uid if request.uid is None else request.uid
    gid = inode.gid if request.gid is None else request.gid
    size = inode.size if request.size is None else request.size
    if size <= inode.size and (uid, gid) == (inode.uid, inode.gid):
        return
    after = inode.stored_bytes if size == inode.size else stored_bytes_at(tables, inode, size)
    credit = Credit(inode.uid, inode.gid, Used(inode.stored_bytes, 1))
    tables.quotas.check(inode.volume, uid, gid, inodes=1, stored_bytes=after, credit=credit)


def _set_mode_and_owner(tables: Tables, inode: Inode, request: SetAttributes) -> None:
    changes_owner = request.uid is not None or request.gid is not None
    if request.kill_privileges or changes_owner:
        kill_privileges(tables.xattrs, inode)
    if request.mode is not None:
        set_mode(tables.xattrs, inode, request.mode)
    if request.uid is not None:
        inode.uid = request.uid
    if request.gid is not None:
        inode.gid = request.gid


def _set_times(inode: Inode, request: SetAttributes, now_ns: int) -> None:
    if request.atime_now:
        inode.atime_ns = now_ns
    elif request.atime_ns is not None:
        inode.atime_ns = request.atime_ns
    if request.mtime_now:
        inode.mtime_ns = now_ns
    elif request.mtime_ns is not None:
        inode.mtime_ns = request.mtime_ns
