"""Operations on extended attributes and ACLs, with the checks of xattr(7)."""

import os
import stat

from ...fs import acl
from ...fs.attributes import MODE_XATTR, Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.limits import XATTR_NAME_MAX_BYTES
from ...fs.permissions import READ, WRITE
from ..servers.future import settled
from .paths import AnyPath
from .permissions import check_owner, is_in_group, is_superuser
from .tree import Tree

_USER, _TRUSTED, _SECURITY = b"user.", b"trusted.", b"security."


def _name_of(attribute: str | bytes) -> bytes:
    name = os.fsencode(attribute)
    if b"\0" in name:
        raise ValueError("embedded null byte")
    if not 0 < len(name) <= XATTR_NAME_MAX_BYTES:
        raise TideError(Code.NO_BUFFER_ROOM, f"a name has 1 to {XATTR_NAME_MAX_BYTES} bytes")
    return name


async def _check(tree: Tree, found: Attributes, name: bytes, wanted: int) -> None:
    """Check that the user may READ or WRITE an attribute."""
    writes = wanted == WRITE
    refusal = TideError(Code.NOT_PERMITTED if writes else Code.NO_ATTRIBUTE)
    if writes:
        tree.permissions.check_writable()
    if name in acl.NAMES:
        if writes:
            check_owner(found)
    elif name.startswith((_TRUSTED, _SECURITY)):
        if not is_superuser() and (writes or name.startswith(_TRUSTED)):
            raise refusal
    elif name.startswith(_USER):
        if found.kind not in (Kind.FILE, Kind.DIRECTORY):
            raise refusal
        if writes and found.kind is Kind.DIRECTORY and found.mode & stat.S_ISVTX:
            check_owner(found)
        await tree.permissions.check(wanted, found)
    else:
        raise TideError(Code.NOT_SUPPORTED, "a name begins with user., trusted. or security.")


async def getxattr(tree: Tree, path: AnyPath, attribute: str | bytes) -> bytes:
    """The value of an extended attribute."""
    name, place = _name_of(attribute), await tree.walk(path)
    found = place.existing()
    await _check(tree, found, name, READ)
    if name == MODE_XATTR:
        return tree.mode_at(place).encode()
    return await settled(tree.vfs.getxattr(found.inode, name))


async def listxattr(tree: Tree, path: AnyPath) -> list[str]:
    """The names of the extended attributes."""
    found = (await tree.walk(path)).existing()
    names = await settled(tree.vfs.listxattr(found.inode)) if found.has_xattrs else []
    return [os.fsdecode(name) for name in names if is_superuser() or not name.startswith(_TRUSTED)]


async def setxattr(
    tree: Tree, path: AnyPath, attribute: str | bytes, value: bytes, flags: int = 0
) -> None:
    """Set an extended attribute. ``flags``: 0, ``os.XATTR_CREATE`` or ``os.XATTR_REPLACE``."""
    name, value = _name_of(attribute), bytes(memoryview(value))
    if flags & ~(os.XATTR_CREATE | os.XATTR_REPLACE):
        raise TideError(Code.INVALID, f"flags {flags:#x}")
    found = (await tree.walk(path)).existing()
    if name == acl.DEFAULT and found.kind is not Kind.DIRECTORY:
        raise TideError(Code.ACCESS_DENIED, "only a directory has a default ACL")
    await _check(tree, found, name, WRITE)
    kills = name == acl.ACCESS and not is_in_group(found.gid)
    async with tree.changing(found.inode):
        await settled(
            tree.vfs.setxattr(
                found.inode, name, value, flags, kill_set_group_id=kills, uid=os.geteuid()
            )
        )


async def removexattr(tree: Tree, path: AnyPath, attribute: str | bytes) -> None:
    """Remove an extended attribute."""
    name, found = _name_of(attribute), (await tree.walk(path)).existing()
    await _check(tree, found, name, WRITE)
    async with tree.changing(found.inode):
        await settled(tree.vfs.removexattr(found.inode, name, uid=os.geteuid()))
