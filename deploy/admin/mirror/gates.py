"""Finds the directories above a volume that deny the search permission to somebody. A copy is
only as private as its original if the same *gates* lie above it."""

from ....fs import acl
from ....fs.attributes import Attributes
from ....fs.coverage import parent_of
from ....fs.messages.meta import GetXattr, ListXattrs
from ....fs.messages.volumes import Volume
from ..leader.paths import attributes_of
from ..recovery.file_backup import living_volumes
from .sites import MirrorSite

_SEARCH_BY_ALL = 0o111


async def access_list(site: MirrorSite, inode: Attributes) -> bytes:
    """The access ACL; empty if there is none."""
    if inode.has_xattrs and acl.ACCESS in (await site.call(ListXattrs(inode.inode))).names:
        return (await site.call(GetXattr(inode.inode, acl.ACCESS))).value
    return b""


async def gate_of(site: MirrorSite, directory: Attributes) -> str:
    """All that decides who may search a directory; empty if everybody may."""
    search, entries = directory.mode & _SEARCH_BY_ALL, await access_list(site, directory)
    if search == _SEARCH_BY_ALL and not entries:
        return ""
    return f"{search:o}:{directory.uid}:{directory.gid}:{entries.hex()}"


async def gates_above(site: MirrorSite, volume: Volume) -> dict[int, str]:
    """The gates between a volume and the top of its tree, by inode."""
    parents = await _parents(site)
    return await _gates(site, parents.get(volume.root, 0), parents)


async def gates_from(site: MirrorSite, directory: int) -> dict[int, str]:
    """The gates that a volume in this directory would have."""
    return await _gates(site, directory, await _parents(site))


async def _parents(site: MirrorSite) -> dict[int, int]:
    return {volume.root: volume.parent for volume in (await living_volumes(site)).values()}


async def _gates(site: MirrorSite, directory: int, parents: dict[int, int]) -> dict[int, str]:
    gates: dict[int, str] = {}
    while directory and directory not in gates:  # concurrent renames can show a cycle
        gates[directory] = await gate_of(site, await attributes_of(site, directory))
        directory = parents[directory] if directory in parents else await parent_of(site, directory)
    return {inode: gate for inode, gate in gates.items() if gate}
