"""Checks ACLs, which are stored as extended attributes. Pure."""

from collections.abc import Iterator

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.errors import TideError
from ..tables.catalog import Tables
from ..tables.inode import Inode
from .finding import Finding

REMOVE_ACL_REMEDY = "`setfacl --remove-all` removes it from the file"


def check_acls(tables: Tables, expected: Inode) -> Iterator[Finding]:
    """Check the ACLs of one inode, and correct its mode in ``expected``."""
    for name in acl.NAMES:
        value = tables.xattrs.get(expected.number, name)
        if value is not None:
            yield from _check_acl(expected, name, value)


def _check_acl(expected: Inode, name: bytes, value: bytes) -> Iterator[Finding]:
    what = f"{name.decode()} of inode {expected.number}"
    try:
        entries = acl.decode(value)
    except TideError as error:
        yield Finding(what, error.detail, remedy=REMOVE_ACL_REMEDY)
        return
    if name == acl.DEFAULT:
        if expected.kind is not Kind.DIRECTORY:
            yield Finding(what, f"it is a {expected.kind.name}", remedy=REMOVE_ACL_REMEDY)
    elif expected.kind is Kind.SYMLINK:
        yield Finding(what, "it is a symbolic link", remedy=REMOVE_ACL_REMEDY)
    else:
        expected.mode = expected.mode & ~acl.PERMISSIONS | acl.mode_bits(entries)
    if not entries or (name == acl.ACCESS and acl.is_minimal(entries)):
        yield Finding(what, "it is empty, or equivalent to the mode", remedy=REMOVE_ACL_REMEDY)
