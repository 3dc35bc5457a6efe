"""Backs up the files of all volumes from snapshots, and then their manifest."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from urllib.parse import quote

import trio

from ...fs.attributes import BACKUP_XATTR, UNLISTED_XATTRS
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.messages.meta import GetAttributes, GetXattr, ListXattrs, SetXattr
from ...fs.messages.snapshots import ListSnapshots, RemoveSnapshot, Snapshot
from ...fs.messages.volumes import ListVolumes, Volume
from ...fs.snapshot_inodes import inode_in
from ..admin import quotas
from ..admin.leader.batching import RequestSender
from ..admin.leader.paths import Directories
from ..admin.results import Schedule
from ..admin.snapshots import requests as snapshot_requests
from ..admin.snapshots.lists import all_schedules
from ..console import count, echo
from ..exits import Exit, Failure
from .backup_program import BackupProgram, with_progress
from .manifest import Manifest, Place, Root, SavedQuota, SavedSchedule, SavedVolume

PREFIX = ".tidefs-backup-"
"""Begins the names of the snapshots. Their end is the run, so no mount confuses two runs."""


class FileBackup:
    """One run, under the backup lock."""

    def __init__(self, leader: RequestSender, program: BackupProgram, cluster: str) -> None:
        self._leader = leader
        self._program = program
        self._cluster = cluster
        self._volumes: dict[str, Volume] = {}
        self._failed: list[str] = []

    async def run(self) -> None:
        """Failure unless all volumes and the manifest are saved."""
        await self._remove_snapshots()
        try:
            await self._back_up()
        except BaseException:
            with trio.CancelScope(shield=True):
                try:
                    await self._remove_snapshots()
                except TideError:
                    echo(f"the next run removes the snapshots {PREFIX}*")
            raise

    async def _back_up(self) -> None:
        seconds, rest_ns = divmod(time.time_ns(), 10**9)
        run = f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{rest_ns // 10**6:03}Z"
        self._volumes = await living_volumes(self._leader)
        echo(f"run {run}: creating snapshots of {count(len(self._volumes), 'volume')}")
        snapshots: dict[int, Snapshot] = {}
        for volume in [*self._volumes.values()]:
            async with self._step(volume):
                request = snapshot_requests.creation(volume.root, PREFIX + run)
                snapshots[volume.root] = await self._leader.call(request)
        saved = await self._describe_all(snapshots)
        for one in with_progress("backing up", saved):
            volume = self._volumes[one.name]
            async with self._step(volume):
                if one.root.entries:  # restic fails in an empty directory
                    await self._program.run_on_volume(run, one.name, f"--snapshot=/@{PREFIX}{run}")
                await self._leader.call(RemoveSnapshot(volume.root, snapshots[volume.root].name))
        part = "partial-manifest" if self._failed else "manifest"
        echo(f"backing up the {part}")
        saved = [one for one in saved if one.name in self._volumes]
        try:
            await self._program.run_on_manifest(part, Manifest(self._cluster, run, saved))
        except Failure as error:
            raise Failure(Exit.FAILURE, f"the backup has failed: {part}: {error}") from None
        if self._failed:
            names = snapshot_requests.some(self._failed)
            raise Failure(Exit.PARTIAL, f"the backup is incomplete; these volumes failed: {names}")
        await self._leader.call(SetXattr(ROOT, BACKUP_XATTR, b"%d" % snapshots[ROOT].made_ns, 0))
        for name, volume in (await living_volumes(self._leader)).items():
            if volume.root not in snapshots:
                echo(f"volume {name} is newer than this backup: the next run includes it")
        echo(f"run {run} is complete: {count(len(saved), 'volume')} and the manifest")

    @asynccontextmanager
    async def _step(self, volume: Volume) -> AsyncIterator[None]:
        """A failure does not stop the other volumes, and does not count for a removed volume."""
        try:
            yield
        except (Failure, TideError) as error:
            now = (await living_volumes(self._leader)).get(volume.name)
            if now is not None and now.root == volume.root:
                echo(f"volume {volume.name} has failed: {error}")
                self._failed.append(volume.name)
            else:
                echo(f"volume {volume.name} was removed meanwhile, and is omitted")
                del self._volumes[volume.name]

    async def _describe_all(self, snapshots: dict[int, Snapshot]) -> list[SavedVolume]:
        volumes = {one.root: one for one in self._volumes.values()}
        schedules = await all_schedules(self._leader)
        wanted = {one.parent for one in volumes.values()} | {one.inode for one in schedules}
        found = await Directories(self._leader, ROOT).places(wanted - {0}, volumes)
        places = {one: Place(volumes[top].name, quote(path)) for one, (top, path) in found.items()}
        saved = []
        for root, snapshot in snapshots.items():
            async with self._step(volumes[root]):
                saved.append(await self._describe(volumes[root], snapshot, places, schedules))
        return saved

    async def _describe(
        self,
        volume: Volume,
        snapshot: Snapshot,
        places: dict[int, Place],
        schedules: list[Schedule],
    ) -> SavedVolume:
        above = places.get(volume.parent)
        return SavedVolume(
            name=volume.name,
            place=above and Place(above.volume, f"{above.path}/{quote(volume.entry)}"),
            stored_bytes=volume.stored_bytes,
            inodes=volume.inodes,
            mode=volume.mode,
            replicas=volume.copies,
            bytes_max=volume.bytes_max,
            inodes_max=volume.inodes_max,
            trash_s=volume.trash_s,
            quotas=[
                SavedQuota(one.kind, one.id, one.bytes_max, one.inodes_max)
                for one in await quotas.reports(self._leader, volume.name)
                if one.bytes_max or one.inodes_max
            ],
            schedules=[
                SavedSchedule(place.path or "/", one.hourly, one.daily)
                for one in schedules
                if (place := places.get(one.inode)) and place.volume == volume.name
            ],
            root=await self._root(snapshot),
        )

    async def _root(self, snapshot: Snapshot) -> Root:
        call, inode = self._leader.call, inode_in(snapshot.number, snapshot.directory)
        one = (await call(GetAttributes(inode))).attributes
        names = sorted({*(await call(ListXattrs(inode))).names} - UNLISTED_XATTRS)
        xattrs = {quote(name): (await call(GetXattr(inode, name))).value for name in names}
        return Root(one.mode, one.uid, one.gid, one.atime_ns, one.mtime_ns, one.size, xattrs)

    async def _remove_snapshots(self) -> None:
        """Remove the snapshots of this run, or of a killed one."""
        for volume in (await living_volumes(self._leader)).values():
            try:
                for one in (await self._leader.call(ListSnapshots(volume.root))).snapshots:
                    if one.name.startswith(PREFIX.encode()):
                        await self._leader.call(RemoveSnapshot(volume.root, one.name))
            except TideError as error:
                if error.code not in (Code.NO_ENTRY, Code.STALE_HANDLE):
                    raise


async def living_volumes(leader: RequestSender) -> dict[str, Volume]:
    """The volumes that are not being deleted, by name."""
    return {one.name: one for one in (await leader.call(ListVolumes())).volumes if not one.removed}
