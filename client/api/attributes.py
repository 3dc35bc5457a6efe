"""Operations on attributes, xattrs and ACLs, with the checks of Linux (fs/attr.c, xattr(7))."""

import operator
import os
import stat as bits

from ...fs import acl
from ...fs.attributes import MODE_XATTR, Kind
from ...fs.errors import Code, TideError
from ...fs.limits import NAME_MAX_BYTES, XATTR_NAME_MAX_BYTES
from ...fs.messages.self_service import PEOPLE_XATTR
from ...fs.permissions import READ, WRITE
from ..fuse.translation import STATFS_UNIT_BYTES, statfs_figures
from ..ids.reports import local_report
from ..modes import DEFAULT_MODE
from ..servers.future import settled
from ..vfs.interface import NewAttributes
from .paths import MISSING, AnyPath, ResolvedPath
from .permissions import (
    UNCHANGED,
    check_chown,
    check_owner,
    is_in_group,
    visible_xattrs,
)
from .results import NS_PER_S, Stat
from .tree import ConnectedTree

ID_END = (1 << 32) - 1


async def stat(tree: ConnectedTree, path: AnyPath, *, follow_symlinks: bool = True) -> Stat:
    """The current attributes of a file."""
    place = await tree.resolve(path, follow_symlinks=follow_symlinks)
    found = place.existing()
    vfs = place.cluster.clients.opened(tree.mode_at(place)) if found.kind is Kind.FILE else None
    if vfs is not None and vfs is not place.cluster.vfs and vfs.unwritten_bytes:
        found = (await settled(vfs.getattr(found.inode, None))).attributes
    return place.cluster.stat_of(found)


async def lstat(tree: ConnectedTree, path: AnyPath) -> Stat:
    """Like ``stat``, but a symbolic link at the end of the path is not followed."""
    return await stat(tree, path, follow_symlinks=False)


async def exists(tree: ConnectedTree, path: AnyPath, *, follow_symlinks: bool = True) -> bool:
    """Whether a path exists. Unlike ``os.path.exists``, this raises an error if the answer is
    unknown, for example for lack of permission or of a connection."""
    try:
        await tree.resolve(path, follow_symlinks=follow_symlinks)
    except TideError as error:
        if error.code not in MISSING:
            raise
        return False
    return True


async def statvfs(tree: ConnectedTree, path: AnyPath = "/") -> os.statvfs_result:
    """The total and free space for the volume of a path, as ``os.statvfs`` gives them."""
    place = await tree.walk(path)
    found = place.existing()
    space = await settled(place.cluster.vfs.statfs(found.inode))
    blocks, free, inodes, free_inodes = statfs_figures(space)
    sizes = STATFS_UNIT_BYTES, STATFS_UNIT_BYTES, blocks, free, free
    return os.statvfs_result((*sizes, inodes, free_inodes, free_inodes, 0, NAME_MAX_BYTES))


async def _changeable(
    tree: ConnectedTree, path: AnyPath, *, follow_symlinks: bool = True
) -> ResolvedPath:
    place = await tree.resolve(path, follow_symlinks=follow_symlinks)
    place.cluster.permissions.check_writable()
    return place


async def _change(place: ResolvedPath, new: NewAttributes) -> None:
    found = place.existing()
    async with place.cluster.changing(found.inode):
        await settled(place.cluster.vfs.setattr(found.inode, new, None))


async def chmod(tree: ConnectedTree, path: AnyPath, mode: int) -> None:
    """Change the permission bits, as ``os.chmod`` does."""
    mode = bits.S_IMODE(mode)
    place = await _changeable(tree, path)
    found = place.existing()
    check_owner(place.cluster.user, found)
    if not is_in_group(place.cluster.user, found.gid):
        mode &= ~bits.S_ISGID
    await _change(place, NewAttributes(mode=mode))


async def chown(
    tree: ConnectedTree, path: AnyPath, uid: int, gid: int, *, follow_symlinks: bool = True
) -> None:
    """Change the owner and the group, as ``os.chown`` does; -1 leaves one unchanged."""
    if not all(UNCHANGED <= operator.index(number) < ID_END for number in (uid, gid)):
        raise TideError(Code.INVALID, "an id is -1 or a 32-bit number")
    place = await _changeable(tree, path, follow_symlinks=follow_symlinks)
    found = place.existing()
    uid, gid = place.cluster.ids.cluster_uid(int(uid)), place.cluster.ids.cluster_gid(int(gid))
    check_chown(place.cluster.user, found, uid, gid)
    owner, group = (None if number == UNCHANGED else number for number in (uid, gid))
    await _change(place, NewAttributes(uid=owner, gid=group))


async def utime(
    tree: ConnectedTree,
    path: AnyPath,
    times: tuple[float, float] | None = None,
    *,
    ns: tuple[int, int] | None = None,
    follow_symlinks: bool = True,
) -> None:
    """Set atime and mtime, as ``os.utime`` does: in seconds, in nanoseconds, or to the present."""
    if times is not None:
        if ns is not None:
            raise ValueError("utime: give either times or ns, not both")
        atime_s, mtime_s = times
        ns = round(atime_s * NS_PER_S), round(mtime_s * NS_PER_S)
    place = await _changeable(tree, path, follow_symlinks=follow_symlinks)
    found = place.existing()
    if ns is not None:
        check_owner(place.cluster.user, found)
        atime_ns, mtime_ns = map(operator.index, ns)
        await _change(place, NewAttributes(atime_ns=atime_ns, mtime_ns=mtime_ns))
        return
    if not place.cluster.user.owns(found):
        await place.cluster.permissions.check(WRITE, found)
    await _change(place, NewAttributes(atime_now=True, mtime_now=True))


def _name_of(attribute: str | bytes) -> bytes:
    name = os.fsencode(attribute)
    if b"\0" in name:
        raise ValueError("embedded null byte")
    if not 0 < len(name) <= XATTR_NAME_MAX_BYTES:
        raise TideError(Code.NO_BUFFER_ROOM, f"a name has 1 to {XATTR_NAME_MAX_BYTES} bytes")
    return name


async def getxattr(tree: ConnectedTree, path: AnyPath, attribute: str | bytes) -> bytes:
    """The value of an extended attribute."""
    name, place = _name_of(attribute), await tree.walk(path)
    found = place.existing()
    if not name.startswith(PEOPLE_XATTR):  # `tidefs ls` and the dashboard show names
        await place.cluster.permissions.check_xattr(READ, found, name)
    if name == MODE_XATTR:
        return (tree.mode_at(place) or DEFAULT_MODE).encode()
    value = await settled(place.cluster.vfs.getxattr(found.inode, name))
    ids = place.cluster.ids
    return ids.local_acl(value) if name in acl.NAMES else local_report(ids, name, value)


async def listxattr(tree: ConnectedTree, path: AnyPath) -> list[str]:
    """The names of the extended attributes."""
    place = await tree.walk(path)
    found = place.existing()
    names = await settled(place.cluster.vfs.listxattr(found.inode)) if found.has_xattrs else []
    return [os.fsdecode(name) for name in visible_xattrs(place.cluster.user, names)]


async def setxattr(
    tree: ConnectedTree, path: AnyPath, attribute: str | bytes, value: bytes, flags: int = 0
) -> None:
    """Set an extended attribute. ``flags``: 0, ``os.XATTR_CREATE`` or ``os.XATTR_REPLACE``."""
    name = _name_of(attribute)
    value = bytes(memoryview(value))
    if flags & ~(os.XATTR_CREATE | os.XATTR_REPLACE):
        raise TideError(Code.INVALID, f"flags {flags:#x}")
    place = await tree.walk(path)
    found = place.existing()
    if name == acl.DEFAULT and found.kind is not Kind.DIRECTORY:
        raise TideError(Code.ACCESS_DENIED, "only a directory has a default ACL")
    await place.cluster.permissions.check_xattr(WRITE, found, name)
    if name in acl.NAMES:
        value = place.cluster.ids.cluster_acl(value)
    kills = name == acl.ACCESS and not is_in_group(place.cluster.user, found.gid)
    async with place.cluster.changing(found.inode):
        await settled(
            place.cluster.vfs.setxattr(
                found.inode, name, value, flags, kill_set_group_id=kills, uid=place.cluster.user.uid
            )
        )


async def removexattr(tree: ConnectedTree, path: AnyPath, attribute: str | bytes) -> None:
    """Remove an extended attribute."""
    name, place = _name_of(attribute), await tree.walk(path)
    found = place.existing()
    await place.cluster.permissions.check_xattr(WRITE, found, name)
    async with place.cluster.changing(found.inode):
        await settled(place.cluster.vfs.removexattr(found.inode, name, uid=place.cluster.user.uid))
