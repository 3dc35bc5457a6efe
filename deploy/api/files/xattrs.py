"""Operations on extended attributes and ACLs, with the checks of xattr(7)."""

import os

from ....client.servers.future import settled
from ....fs import acl
from ....fs.attributes import MODE_XATTR, Kind
from ....fs.errors import Code, TideError
from ....fs.limits import XATTR_NAME_MAX_BYTES
from ....fs.permissions import READ, WRITE
from .paths import AnyPath
from .permissions import is_in_group, visible_xattrs
from .tree import Tree


def _name_of(attribute: str | bytes) -> bytes:
    name = os.fsencode(attribute)
    if b"\0" in name:
        raise ValueError("embedded null byte")
    if not 0 < len(name) <= XATTR_NAME_MAX_BYTES:
        raise TideError(Code.NO_BUFFER_ROOM, f"a name has 1 to {XATTR_NAME_MAX_BYTES} bytes")
    return name


async def getxattr(tree: Tree, path: AnyPath, attribute: str | bytes) -> bytes:
    """The value of an extended attribute."""
    name, place = _name_of(attribute), await tree.walk(path)
    found = place.existing()
    await tree.permissions.check_xattr(READ, found, name)
    if name == MODE_XATTR:
        return tree.mode_at(place).encode()
    return await settled(tree.vfs.getxattr(found.inode, name))


async def listxattr(tree: Tree, path: AnyPath) -> list[str]:
    """The names of the extended attributes."""
    found = (await tree.walk(path)).existing()
    names = await settled(tree.vfs.listxattr(found.inode)) if found.has_xattrs else []
    return [os.fsdecode(name) for name in visible_xattrs(names)]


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
    await tree.permissions.check_xattr(WRITE, found, name)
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
    await tree.permissions.check_xattr(WRITE, found, name)
    async with tree.changing(found.inode):
        await settled(tree.vfs.removexattr(found.inode, name, uid=os.geteuid()))
