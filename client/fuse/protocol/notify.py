"""Encodes notifications to the kernel (enum fuse_notify_code).

They look like replies to request 0, with the notification code in place of the errno.
"""

from array import array
from collections.abc import Sequence
from functools import partial
from struct import Struct

from . import structures as s
from .opcodes import EXPIRE_ONLY, ROOT_NODE, Notification

_NO_REQUEST = 0
_inval_inode = partial(
    s.INVAL_INODE.pack, s.INVAL_INODE.size, Notification.INVAL_INODE, _NO_REQUEST
)
_INODE = Struct("=Q")
_INODE_AT = s.OUT_HEADER.size
"""The offset of the inode or directory in a notification."""


def invalidate_attributes(inode: int) -> bytes:
    """Invalidate the attributes and ACLs of an inode, but not its pages (struct
    fuse_notify_inval_inode_out with a negative offset)."""
    return _inval_inode(inode, -1, 0)


def invalidate_pages(inode: int, offset: int = 0, length: int = 0) -> bytes:
    """Invalidate the attributes of an inode and its pages from ``offset`` on; with ``length``, only
    the pages of that range."""
    return _inval_inode(inode, offset, length)


def store(inode: int, offset: int, length: int) -> bytes:
    """Store data in the page cache (struct fuse_notify_store_out). The data must follow."""
    size = s.STORE.size + length
    return s.STORE.pack(size, Notification.STORE, _NO_REQUEST, inode, offset, length)


def invalidate_name(parent: int, name: bytes) -> bytes:
    """Invalidate a name (struct fuse_notify_inval_entry_out). This unmounts everything that is
    mounted on or below it."""
    return _inval_entry(parent, name, 0)


def expire_name(parent: int, name: bytes) -> bytes:
    """Expire a name: the kernel looks it up before its next use, and keeps the inode if
    unchanged."""
    return _inval_entry(parent, name, EXPIRE_ONLY)


def _inval_entry(parent: int, name: bytes, flags: int) -> bytes:
    size = s.INVAL_ENTRY.size + len(name) + 1
    head = s.INVAL_ENTRY.pack(size, Notification.INVAL_ENTRY, _NO_REQUEST, parent, len(name), flags)
    return head + name + b"\0"


def prune(nodes: Sequence[int]) -> bytes:
    """Evict the nodes that nothing uses (struct fuse_notify_prune_out)."""
    body = array("Q", nodes).tobytes()
    return (
        s.PRUNE.pack(s.PRUNE.size + len(body), Notification.PRUNE, _NO_REQUEST, len(nodes)) + body
    )


def for_root(notification: bytes, root: int) -> bytes:
    """Rewrite a notification for a mount whose root, node 1 to the kernel, is the inode
    ``root``."""
    return about(notification, ROOT_NODE) if inode_of(notification) == root else notification


def inode_of(notification: bytes) -> int:
    """The inode or directory of a notification."""
    return int(_INODE.unpack_from(notification, _INODE_AT)[0])


def about(notification: bytes, inode: int) -> bytes:
    """Rewrite a message to refer to another inode."""
    return notification[:_INODE_AT] + _INODE.pack(inode) + notification[_INODE_AT + _INODE.size :]
