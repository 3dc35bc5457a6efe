"""Backs up the files of all volumes from snapshots, and restores them into a new cluster.

One backup or restore runs in a cluster at a time. It holds a byte-range lock on the root directory,
which no program can request through a mount. A backup saves its manifest last.

In a restore, the volumes stay detached and without quotas until all files are restored: the backup
of a volume has an empty directory for each nested volume, and usage may exceed a quota. Meanwhile
an attribute of each root records the run and its progress, so that a repeated command resumes.
"""

import os
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TypeVar
from urllib.parse import quote, unquote_to_bytes

import trio

from ...fs.attributes import BACKUP_XATTR, RESTORE_XATTR, UNLISTED_XATTRS, Attributes
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import SESSION_LEASE_MS
from ...fs.messages import meta
from ...fs.messages.base import Message, Request
from ...fs.messages.locks import ListLocks, LockKind, SetLock
from ...fs.messages.meta import GetAttributes, GetXattr, ListXattrs, SetXattr
from ...fs.messages.quotas import OwnerKind, SetQuota
from ...fs.messages.snapshots import ListSnapshots, RemoveSnapshot, SetSchedule, SetTrash, Snapshot
from ...fs.messages.volumes import (
    CreateVolume,
    ListVolumes,
    MountVolume,
    Settings,
    SetVolume,
    Volume,
)
from ...fs.snapshot_inodes import inode_in
from ..admin import quotas
from ..admin.leader.batching import RequestSender
from ..admin.leader.paths import NO_SUCH_PATH, Directories, inode_at
from ..admin.leader.session import Session
from ..admin.results import Schedule
from ..admin.snapshots import requests as snapshot_requests
from ..admin.snapshots.lists import all_schedules
from ..admin.snapshots.requests import some
from ..admin.tasks import background
from ..console import count, echo, on_one_line
from ..exits import Exit, Failure
from ..interruption import SIGNALS
from .backup_program import BackupProgram, with_progress
from .manifest import Manifest, Place, Root, SavedQuota, SavedSchedule, SavedVolume

R = TypeVar("R", bound=Message)

WAIT_S = 2 * SESSION_LEASE_MS / 1000
"""Longer than the lock of a killed command lasts."""
POLL_S = 0.5


class BackupLock:
    """Implements ``RequestSender``. After the loss of the lock, no request takes effect."""

    def __init__(self, session: Session) -> None:
        self._meta = session.meta
        self._session = session.meta.session

    async def call(self, request: Request[R]) -> R:
        return await self._meta.call(request, session=self._session)

    async def hold_during(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run ``work`` under the lock, which ends with the session. A signal or the loss of the
        lock cancels the work."""
        heeded = [one for one in SIGNALS if signal.getsignal(one) is not signal.SIG_IGN]
        with trio.open_signal_receiver(signal.SIGTERM, *heeded) as signals:

            async def interrupt() -> None:
                await anext(signals)
                raise Failure(Exit.INTERRUPTED, "interrupted: repeat the command")

            async with background() as nursery:
                nursery.start_soon(interrupt)
                await self._acquire()
                nursery.start_soon(self._watch)
                await work()

    async def _acquire(self) -> None:
        running = ""
        with trio.move_on_after(WAIT_S):
            while True:
                # A machine with limited access would miss volumes, and may not list locks.
                held = (await self.call(ListLocks(ROOT, 0, 1))).locks
                try:
                    await self.call(
                        SetLock(ROOT, LockKind.RANGE, 1, True, 0, 1, False, os.getpid())
                    )
                    return
                except TideError as error:
                    if error.code is not Code.WOULD_BLOCK:
                        raise
                if held and not running:
                    running = f" (process {held[0].pid} on {on_one_line(held[0].host)})"
                    echo(f"waiting for another backup or restore{running} ...")
                await trio.sleep(POLL_S)
        raise Failure(Exit.BUSY, f"another backup or restore is running{running}: wait for its end")

    async def _watch(self) -> None:
        while self._meta.session == self._session:  # noqa: ASYNC110 - it has no event
            await trio.sleep(POLL_S)
        raise Failure(
            Exit.FAILURE,
            "the backup lock was lost, because the session of this command expired or was evicted:"
            " repeat the command",
        )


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


_MOUNT_OPTIONS = "--mode=strict", "-onoatime"
"""The mode overrides those of restored directories, between which link(2) would fail."""


class FileRestore:
    """One attempt, under the backup lock."""

    def __init__(self, leader: RequestSender, program: BackupProgram, manifest: Manifest) -> None:
        self._leader = leader
        self._call = leader.call
        self._program = program
        self._manifest = manifest
        self._begun, self._done = (f"{manifest.run} {one}".encode() for one in ("begun", "done"))
        self._volumes: dict[str, Volume] = {}
        self._is_partial = False

    async def run(self) -> None:
        """Failure unless everything is restored."""
        saved, failed = self._manifest.volumes, []
        for one in with_progress("restoring", await self._prepare()):
            try:
                await self._restore_files(one)
            except (Failure, TideError) as error:
                echo(f"volume {one.name} has failed: {error}")
                failed.append(one.name)
        if failed:
            raise Failure(
                Exit.FAILURE,
                f"the restore is incomplete; these volumes failed: {some(failed)}. Remove the cause"
                " and repeat the command, which skips the other volumes. If the program refuses"
                " to overwrite files, first delete them in `tidefs mount SOURCE DIR --volume NAME`",
            )
        echo("restoring paths, quotas and schedules")
        for one in saved:
            if one.place is not None and not self._volumes[one.name].parent:
                with self._if_path_exists(f"volume {one.name} stays detached", one.place):
                    await self._attach(self._volumes[one.name].root, one.place)
        for one in saved:
            await self._configure(self._volumes[one.name].root, one)
        for one in saved:
            await self._call(meta.RemoveXattr(self._volumes[one.name].root, RESTORE_XATTR))
        for name, volume in (await living_volumes(self._leader)).items():
            if 0 < volume.bytes_max < volume.stored_bytes:
                echo(
                    f"warning: volume {name} exceeds its quota, perhaps because the program has"
                    " filled sparse files: raise the quota with `tidefs volume set`"
                )
        if self._is_partial:
            raise Failure(
                Exit.PARTIAL,
                "the files are restored, but not the settings above: use `tidefs volume mount` or"
                " `tidefs snapshot keep`",
            )
        echo(f"run {self._manifest.run} is restored: {count(len(saved), 'volume')}")

    async def _prepare(self) -> list[SavedVolume]:
        """Create the volumes, and return those that lack their files."""
        saved, volumes = self._manifest.volumes, await living_volumes(self._leader)
        roots = {one.name: volumes[one.name].root for one in saved if one.name in volumes}
        marks = {name: await self._mark(root) for name, root in roots.items()}
        ours = {name for name, mark in marks.items() if mark in (self._begun, self._done)}
        # An attempt that was killed may have created a volume without marking it.
        if taken := [
            name
            for name, root in roots.items()
            if name not in ours and ((await self._stat(root)).size or not (ours or root == ROOT))
        ]:
            raise Failure(
                Exit.FAILURE,
                f"these volumes of the backup are in use in the cluster: {some(taken)}. Nothing was"
                " changed: restore into a new cluster",
            )
        for one in saved:
            if one.name not in volumes:
                request = CreateVolume(
                    one.name, 0, b"", 0o700, os.getuid(), os.getgid(), Settings()
                )
                volumes[one.name] = await self._call(request)
            if one.name not in ours:
                root = volumes[one.name].root
                await self._call(SetVolume(root, Settings(copies=one.replicas)))
                await self._call(meta.SetXattr(root, RESTORE_XATTR, self._begun, 0))
        self._volumes = {one.name: volumes[one.name] for one in saved}
        return [one for one in saved if marks.get(one.name) != self._done]

    async def _restore_files(self, saved: SavedVolume) -> None:
        root = self._volumes[saved.name].root
        if saved.root.entries:
            await self._program.run_on_volume(self._manifest.run, saved.name, *_MOUNT_OPTIONS)
            if not (await self._stat(root)).size:
                raise Failure(Exit.FAILURE, "the command wrote nothing to its working directory")
        await self._call(meta.SetXattr(root, RESTORE_XATTR, self._done, 0))

    async def _attach(self, root: int, place: Place) -> None:
        """Put a volume in the place of its empty directory."""
        above, _, name = place.path.rpartition("/")
        parent = await self._stat(await self._inode(Place(place.volume, above)))
        entry = unquote_to_bytes(name)
        try:
            await self._call(meta.RemoveDirectory(parent.inode, entry))
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
        await self._call(MountVolume(root, parent.inode, entry))
        await self._call(meta.SetAttributes(parent.inode, mtime_ns=parent.mtime_ns))

    async def _configure(self, root: int, saved: SavedVolume) -> None:
        call, top = self._call, saved.root
        for name, value in top.xattrs.items():
            await call(meta.SetXattr(root, unquote_to_bytes(name), value, 0))
        await call(
            meta.SetAttributes(
                root,
                top.permissions,
                top.uid,
                top.gid,
                atime_ns=top.atime_ns,
                mtime_ns=top.mtime_ns,
            )
        )
        await call(SetVolume(root, Settings(saved.mode, None, saved.bytes_max, saved.inodes_max)))
        if saved.trash_s is not None:
            await call(SetTrash(root, saved.trash_s))
        for quota in saved.quotas:
            kind = OwnerKind[quota.kind.upper()]
            await call(SetQuota(root, kind, quota.id, quota.bytes_max, quota.inodes_max))
        for one in saved.schedules:
            place = Place(saved.name, one.path)
            with self._if_path_exists("a snapshot schedule is not set", place):
                await call(SetSchedule(await self._inode(place), one.hourly, one.daily))

    @contextmanager
    def _if_path_exists(self, otherwise: str, place: Place) -> Iterator[None]:
        """The backup program may have excluded a directory."""
        try:
            yield
        except TideError as error:
            if error.code not in {*NO_SUCH_PATH, Code.NOT_EMPTY}:
                raise
            echo(on_one_line(f"{otherwise}: {place.path} in volume {place.volume}: {error}"))
            self._is_partial = True

    async def _inode(self, place: Place) -> int:
        if place.volume not in self._volumes:
            raise TideError(Code.NO_ENTRY, f"volume {place.volume}")
        path = os.fsdecode(unquote_to_bytes(place.path))
        return await inode_at(self._leader, path, self._volumes[place.volume].root)

    async def _stat(self, inode: int) -> Attributes:
        return (await self._call(meta.GetAttributes(inode))).attributes

    async def _mark(self, root: int) -> bytes:
        try:
            return (await self._call(meta.GetXattr(root, RESTORE_XATTR))).value
        except TideError as error:
            if error.code is not Code.NO_ATTRIBUTE:
                raise
            return b""
