"""Checks ACLs, which are stored as extended attributes. Pure."""

from collections.abc import Iterator

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.errors import TideError
from ..tables.catalog import Tables
from ..tables.inode import Inode
from .finding import Finding

REMOVE_IT = "`setfacl --remove-all` removes it from the file"


def check_access_lists(tables: Tables, right: Inode) -> Iterator[Finding]:
    """Check the ACLs of one inode, and correct its mode in ``right``."""
    for name in acl.NAMES:
        value = tables.xattrs.get(right.number, name)
        if value is not None:
            yield from _access_list(right, name, value)


def _access_list(right: Inode, name: bytes, value: bytes) -> Iterator[Finding]:
    what = f"{name.decode()} of inode {right.number}"
    try:
        entries = acl.decode(value)
    except TideError as error:
        yield Finding(what, error.detail, remedy=REMOVE_IT)
        return
    if name == acl.DEFAULT:
        if right.kind is not Kind.DIRECTORY:
            yield Finding(what, f"it is a {right.kind.name}", remedy=REMOVE_IT)
    elif right.kind is Kind.SYMLINK:
        yield Finding(what, "it is a symbolic link", remedy=REMOVE_IT)
    else:
        right.mode = right.mode & ~acl.PERMISSIONS | acl.mode_bits(entries)
    if not entries or (name == acl.ACCESS and acl.is_minimal(entries)):
        yield Finding(what, "it is empty, or equivalent to the mode", remedy=REMOVE_IT)
