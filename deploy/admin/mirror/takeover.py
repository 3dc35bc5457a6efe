"""Removes from a standby what would stop its rounds, or expose their data. A promotion restores
the paths, quotas and schedules from those of the source."""

import os
from urllib.parse import quote, unquote_to_bytes

from ....fs.coverage import has_files
from ....fs.errors import TideError
from ....fs.messages.meta import Lookup, Rename
from ....fs.messages.quotas import SetQuota
from ....fs.messages.roles import ListAccessRoots, SetRole
from ....fs.messages.snapshots import SetSchedule
from ....fs.messages.volumes import MountVolume, Role, Settings, SetVolume, Volume
from ....fs.snapshot_inodes import split
from ...terminal.console import echo, shell_word
from .. import quotas
from ..leader.paths import NO_SUCH_PATH, Directories, inode_at
from ..recovery.file_backup import living_volumes
from ..recovery.manifest import VolumePath
from ..recovery.volume_settings import SettingsRestore
from ..snapshots.lists import all_schedules
from .gates import gates_above, gates_from
from .intent import Intent
from .sites import MirrorSite, VolumeView
from .state import DetachedVolume
from .update import Common
from .walk import printable


async def active_volumes_in(site: MirrorSite, volume: Volume) -> list[DetachedVolume]:
    """Those that ``detach`` would take the path from."""
    return [
        DetachedVolume(
            nested.root, quote(path), sorted({*(await gates_above(site, nested)).values()})
        )
        for nested, path in await _nested(site, volume)
        if nested.role is Role.ACTIVE and has_files(nested)
    ]


async def detach(site: MirrorSite, volume: Volume, active: list[DetachedVolume]) -> None:
    """Detach a standby, and the volumes in it. The directories above a volume belong to another
    round, so they may grant more than the source does."""
    known = {detached.root: detached for detached in active}
    for nested, path in await _nested(site, volume):
        message = f"detached volume {nested.name} from {printable(path)} of volume {volume.name}"
        if nested.root in known and known[nested.root].gates:
            await site.call(SetRole(nested.root, Role.RETIRED))
            message += ", and retired it, because it lies below a private directory"
        await site.call(MountVolume(nested.root, 0, b""))
        if nested.root in known:
            echo(
                f"{message}. The promotion restores it, unless the source has a volume of that name"
            )
    if any(
        living.root == volume.root and living.parent
        for living in (await living_volumes(site)).values()
    ):
        await site.call(MountVolume(volume.root, 0, b""))


async def attach_again(
    site: MirrorSite, volume: Volume, detached: list[DetachedVolume], intent: Intent | None
) -> None:
    """Give the volumes that no round has replaced their paths and roles again."""
    living = (
        {other.root: other for other in (await living_volumes(site)).values()} if detached else {}
    )
    in_source = (
        {*intent.volumes, *(referral.name for referral in intent.referrals)} if intent else set()
    )
    for former in detached:
        nested = living.get(former.root)
        if nested is None or nested.role is Role.STANDBY or not has_files(nested):
            continue
        if nested.role is Role.RETIRED and (nested.partner or not former.gates):
            continue  # not by ``detach``
        if nested.parent or (
            nested.name not in in_source and await _attach(site, volume, nested, former)
        ):
            if nested.role is Role.RETIRED:
                await site.call(SetRole(nested.root, Role.ACTIVE))
            echo(f"volume {nested.name}, which was not mirrored, is attached again")
            continue
        cluster = shell_word(site.name)
        remedy = f"`tidefs volume mount {cluster} {nested.name} PATH`"
        if nested.role is Role.RETIRED:
            remedy += (
                " below a private directory, and only then"
                f" `tidefs volume reopen {cluster} {nested.name} --writable`"
            )
        echo(f"volume {nested.name} was not mirrored, and stays detached: to use it, run {remedy}")


async def _attach(site: MirrorSite, parent: Volume, nested: Volume, former: DetachedVolume) -> bool:
    above = os.fsdecode(unquote_to_bytes(former.path.rpartition("/")[0]))
    try:
        gates = await gates_from(site, await inode_at(site, above, parent.root))
    except TideError as error:
        if error.code not in NO_SUCH_PATH:
            raise
        return False
    restore = SettingsRestore(site, {parent.name: parent, nested.name: nested})
    is_as_private = {*gates.values()}.issuperset(former.gates)
    return is_as_private and await restore.attach(nested.name, VolumePath(parent.name, former.path))


async def _nested(site: MirrorSite, volume: Volume) -> list[tuple[Volume, bytes]]:
    volumes = (await living_volumes(site)).values()
    inside = await Directories(site, volume.root).paths({other.parent for other in volumes} - {0})
    return [
        (other, inside[other.parent] + b"/" + other.entry)
        for other in volumes
        if other.parent in inside
    ]


async def end_schedules(site: MirrorSite, volume: Volume) -> None:
    """A schedule that stayed would outlive its end in the source. Its snapshots stay."""
    scheduled = [schedule.inode for schedule in await all_schedules(site)]
    for directory in await Directories(site, volume.root).paths(scheduled):
        await site.call(SetSchedule(directory, 0, 0))


async def lift_quotas(site: MirrorSite, volume: Volume) -> None:
    await site.call(SetVolume(volume.root, Settings(bytes_max=0, inodes_max=0)))
    for quota in await quotas.stored(site, volume.name):
        if quota.bytes_max or quota.inodes_max:
            await site.call(SetQuota(volume.root, quota.kind, quota.id, 0, 0))


async def end_redirected_accesses(
    wanted: VolumeView, live: VolumeView, common: Common | None
) -> list[bytes]:
    """Rounds match directories by path, but an access is limited to an inode. So give each such
    directory another name, under which the round removes it, unless the source is known to have
    the same directory at its path. Returns these paths."""
    site = live.site
    ended = list[bytes]()
    roots = (await site.call(ListAccessRoots(live.root))).directories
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


async def _inode_at(snapshot: VolumeView, path: bytes) -> int:
    """The number that the inode at a path has in the live tree; 0: there is none."""
    try:
        top = snapshot.inode(snapshot.root)
        return split(await inode_at(snapshot.site, os.fsdecode(path), top))[1]
    except TideError as error:
        if error.code not in NO_SUCH_PATH:
            raise
        return 0
