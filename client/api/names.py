"""Operations that create, remove and rename names. Errors have the precedence that Linux gives
them (fs/namei.c)."""

import os
import stat

from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, ErrorData, TideError
from ...fs.messages.meta import RenameFlags
from ...fs.messages.trash import Actor
from ...fs.permissions import WRITE
from ...fs.replicated_limits import SYMLINK_MAX_BYTES
from ..servers.future import settled
from .clusters import ConnectedCluster
from .paths import AnyPath, Follow, ResolvedPath, encoded
from .permissions import current_caller
from .tree import ConnectedTree

DIRECTORY_MODE_BITS = 0o777 | stat.S_ISVTX


async def _free_place(
    tree: ConnectedTree, path: AnyPath, *, for_directory: bool = False
) -> ResolvedPath:
    place = await tree.walk(path, Follow.NEVER)
    place.check_name()
    if place.found is not None:
        raise TideError(Code.EXISTS)
    if place.has_slash and not for_directory:
        raise TideError(Code.NO_ENTRY)
    place.cluster.permissions.check_writable()
    return place


async def mkdir(tree: ConnectedTree, path: AnyPath, mode: int = 0o777) -> None:
    """Create a directory, as ``os.mkdir`` does."""
    place = await _free_place(tree, path, for_directory=True)
    await place.cluster.permissions.check_create(place.directory)
    mode &= DIRECTORY_MODE_BITS
    await settled(
        place.cluster.vfs.mkdir(
            place.directory.inode, place.name, mode, current_caller(place.cluster.ids)
        )
    )


async def makedirs(
    tree: ConnectedTree, path: AnyPath, mode: int = 0o777, exist_ok: bool = False
) -> None:
    """Create a directory and its missing ancestors, as ``os.makedirs`` does."""
    missing = [encoded(path)]
    while missing:
        is_last = len(missing) == 1
        try:
            await mkdir(tree, missing[-1], mode if is_last else 0o777)
        except TideError as error:
            parent = os.path.dirname(missing[-1].rstrip(b"/"))
            if error.code is Code.NO_ENTRY and parent.strip(b"/"):
                missing.append(parent)
                continue
            if error.code is not Code.EXISTS or (is_last and not exist_ok):
                raise
            found = (await tree.walk(missing[-1])).found
            if found is None or (is_last and found.kind is not Kind.DIRECTORY):
                raise
        missing.pop()


async def symlink(tree: ConnectedTree, target: AnyPath, path: AnyPath) -> None:
    """Create the symbolic link ``path``, which points to ``target``."""
    text = encoded(target)
    if len(text) > SYMLINK_MAX_BYTES:
        raise TideError(Code.NAME_TOO_LONG)
    place = await _free_place(tree, path)
    await place.cluster.permissions.check_create(place.directory)
    await settled(
        place.cluster.vfs.symlink(
            place.directory.inode, place.name, text, current_caller(place.cluster.ids)
        )
    )


async def readlink(tree: ConnectedTree, path: AnyPath) -> str:
    """The target of a symbolic link."""
    place = await tree.walk(path, Follow.WITH_SLASH)
    found = place.existing()
    if found.kind is not Kind.SYMLINK:
        raise TideError(Code.INVALID, "not a symbolic link")
    return os.fsdecode(
        await settled(place.cluster.vfs.readlink(found.inode, place.cluster.user.uid))
    )


async def link(tree: ConnectedTree, source: AnyPath, destination: AnyPath) -> None:
    """Create a hard link. A symbolic link at the end of ``source`` is not followed."""
    old = await tree.walk(source, Follow.WITH_SLASH)
    found = old.existing()
    place = await _free_place(tree, destination)
    await _check_same_cluster(tree, source, old, place, Follow.WITH_SLASH)
    await place.cluster.permissions.check_link(found)
    await place.cluster.permissions.check_create(place.directory)
    if found.kind is Kind.DIRECTORY:
        raise TideError(Code.NOT_PERMITTED)
    await settled(place.cluster.vfs.link(found.inode, place.directory.inode, place.name))


async def remove(tree: ConnectedTree, path: AnyPath) -> None:
    """Remove a name of anything but a directory, as ``os.remove`` does."""
    place = await tree.walk(path, Follow.NEVER)
    if not place.is_entry:
        raise TideError(Code.IS_A_DIRECTORY)
    place.cluster.permissions.check_writable()
    found = place.existing()
    if place.has_slash:
        raise TideError(Code.IS_A_DIRECTORY)
    await remove_entry(place.cluster, place.directory, place.name, found, as_directory=False)


async def rmdir(tree: ConnectedTree, path: AnyPath) -> None:
    """Remove an empty directory."""
    place = await removable_place(tree, path)
    await remove_entry(
        place.cluster, place.directory, place.name, place.existing(), as_directory=True
    )


async def removable_place(tree: ConnectedTree, path: AnyPath) -> ResolvedPath:
    """Resolve the path of a directory that is to be removed."""
    place = await tree.walk(path, Follow.NEVER)
    if not place.is_entry:
        raise TideError({b"": Code.IN_USE, b".": Code.INVALID, b"..": Code.NOT_EMPTY}[place.name])
    place.cluster.permissions.check_writable()
    return place._replace(has_slash=False)


async def remove_entry(
    cluster: ConnectedCluster,
    directory: Attributes,
    name: bytes,
    found: Attributes,
    *,
    as_directory: bool,
) -> None:
    """Remove a name that was looked up."""
    await cluster.permissions.check_remove(directory, found, as_directory=as_directory)
    removal = cluster.vfs.rmdir if as_directory else cluster.vfs.unlink
    await settled(removal(directory.inode, name, Actor(os.getpid(), cluster.user.uid)))


async def rename(
    tree: ConnectedTree, source: AnyPath, destination: AnyPath, *, if_absent: bool = False
) -> None:
    """Rename atomically, as ``os.replace`` does. With ``if_absent``, an existing destination raises
    FileExistsError."""
    old, new = await tree.walk(source, Follow.NEVER), await tree.walk(destination, Follow.NEVER)
    if not (old.is_entry and new.is_entry):
        raise TideError(Code.EXISTS if old.is_entry and if_absent else Code.IN_USE)
    old.cluster.permissions.check_writable()
    moved = old._replace(has_slash=False).existing()
    new.check_name()
    if if_absent and new.found is not None:
        raise TideError(Code.EXISTS)
    if (old.has_slash or new.has_slash) and moved.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY)
    await _check_same_cluster(tree, source, old, new, Follow.NEVER)
    if _leads_through(new, moved):
        raise TideError(Code.INVALID, "a directory cannot move into itself")
    if new.found is not None and _leads_through(old, new.found):
        raise TideError(Code.NOT_EMPTY)
    if new.found is not None and new.found.inode == moved.inode:
        return
    await _check_rename(old, new, moved)
    flags = RenameFlags.NOREPLACE if if_absent else RenameFlags.NONE
    names = old.directory.inode, old.name, new.directory.inode, new.name
    await settled(old.cluster.vfs.rename(*names, int(flags), old.cluster.user.uid))


async def _check_same_cluster(
    tree: ConnectedTree, source: AnyPath, old: ResolvedPath, new: ResolvedPath, follow: Follow
) -> None:
    """Two paths of one volume also differ in their cluster if it moved between the two walks."""
    if old.cluster.id == new.cluster.id:
        return
    if (await tree.walk(source, follow)).cluster.id != old.cluster.id:
        raise TideError(Code.STALE_HANDLE, "the volume has moved")
    raise TideError(Code.CROSS_DEVICE, data=ErrorData(crosses_volumes=True))


def _leads_through(place: ResolvedPath, directory: Attributes) -> bool:
    own = (
        ancestor.attributes for ancestor in place.directories if ancestor.cluster is place.cluster
    )
    return any(attributes.inode == directory.inode for attributes in own)


async def _check_rename(old: ResolvedPath, new: ResolvedPath, moved: Attributes) -> None:
    permissions = old.cluster.permissions
    is_directory = moved.kind is Kind.DIRECTORY
    await permissions.check_remove(old.directory, moved, as_directory=is_directory)
    if new.found is None:
        await permissions.check_create(new.directory)
    else:
        await permissions.check_remove(new.directory, new.found, as_directory=is_directory)
    if is_directory and old.directory.inode != new.directory.inode:
        await permissions.check(WRITE, moved)  # its entry ``..`` changes
