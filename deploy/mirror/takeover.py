"""Removes from a standby what would stop its rounds, or expose their data. A promotion restores
the paths, quotas and schedules from those of the source."""

import os

from ...fs.coverage import has_files
from ...fs.errors import TideError
from ...fs.messages.meta import Lookup, Rename
from ...fs.messages.quotas import OwnerKind, SetQuota
from ...fs.messages.roles import ListAccessRoots, SetRole
from ...fs.messages.snapshots import SetSchedule
from ...fs.messages.volumes import MountVolume, Role, Settings, SetVolume, Volume
from ...fs.snapshot_inodes import split
from ..admin import quotas
from ..admin.leader.paths import NO_SUCH_PATH, Directories, inode_at
from ..admin.snapshots.lists import all_schedules
from ..console import echo, shell_word
from ..recovery.file_backup import living_volumes
from .gates import gates_above
from .sites import Site, View
from .update import Common
from .walk import printable


async def detach(site: Site, volume: Volume) -> None:
    """Detach a standby, and the volumes in it. The directories above a volume belong to another
    round, so they may grant more than the source does."""
    volumes = (await living_volumes(site)).values()
    inside = await Directories(site, volume.root).paths({one.parent for one in volumes} - {0})
    for nested in [one for one in volumes if one.parent in inside]:
        is_active = nested.role is Role.ACTIVE and has_files(nested)
        path = printable(inside[nested.parent] + b"/" + nested.entry)
        said = f"detached volume {nested.name} from {path} of volume {volume.name}"
        if is_active and await gates_above(site, nested):
            await site.call(SetRole(nested.root, Role.RETIRED))
            said += (
                ". It has lain below a private directory, so it is retired until you run"
                f" `tidefs volume reopen {shell_word(site.name)} {nested.name} --writable`"
            )
        await site.call(MountVolume(nested.root, 0, b""))
        if is_active:
            echo(said)
    if any(one.root == volume.root and one.parent for one in volumes):
        await site.call(MountVolume(volume.root, 0, b""))


async def end_schedules(site: Site, volume: Volume) -> None:
    """A schedule that stayed would outlive its end in the source. Its snapshots stay."""
    scheduled = [one.inode for one in await all_schedules(site)]
    for directory in await Directories(site, volume.root).paths(scheduled):
        await site.call(SetSchedule(directory, 0, 0))


async def lift_quotas(site: Site, volume: Volume) -> None:
    await site.call(SetVolume(volume.root, Settings(bytes_max=0, inodes_max=0)))
    for one in await quotas.reports(site, volume.name):
        if one.bytes_max or one.inodes_max:
            await site.call(SetQuota(volume.root, OwnerKind[one.kind.upper()], one.id, 0, 0))


async def end_redirected_accesses(wanted: View, live: View, common: Common | None) -> list[bytes]:
    """Rounds match directories by path, but an access is limited to an inode. So give each such
    directory another name, under which the round removes it, unless the source is known to have
    the same directory at its path. Returns these paths."""
    site, ended = live.site, list[bytes]()
    roots = (await site.call(ListAccessRoots(live.root))).directories if site.has_roles else []
    paths = await Directories(site, live.root).paths(roots)
    for directory, path in sorted(paths.items(), key=lambda found: -len(found[1])):
        if common is not None and await _inode_at(common.target, path) == directory:
            original = await _inode_at(common.source, path)
            if original == await _inode_at(wanted, path):
                continue
        parent = (await site.call(Lookup(directory, b".."))).attributes.inode
        unused = b".replaced-" + site.tree.randomness.bytes(8).hex().encode()
        await site.call(Rename(parent, os.path.basename(path), parent, unused, 0))
        ended.append(path)
    return ended


async def _inode_at(snapshot: View, path: bytes) -> int:
    """The number that the inode at a path has in the live tree; 0: there is none."""
    try:
        top = snapshot.inode(snapshot.root)
        return split(await inode_at(snapshot.site, os.fsdecode(path), top))[1]
    except TideError as error:
        if error.code not in NO_SUCH_PATH:
            raise
        return 0
