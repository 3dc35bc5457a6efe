"""Restores a file backup into a new cluster.

The volumes stay detached and without quotas until all files are restored: the backup of a volume
has an empty directory for each nested volume, and usage may exceed a quota. Meanwhile an attribute
of each root records the run and its progress, so that a repeated command resumes.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import unquote_to_bytes

from ...fs.attributes import RESTORE_XATTR, Attributes
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.messages import meta
from ...fs.messages.quotas import OwnerKind, SetQuota
from ...fs.messages.snapshots import SetSchedule, SetTrash
from ...fs.messages.volumes import CreateVolume, MountVolume, Settings, SetVolume, Volume
from ..admin.leader.batching import RequestSender
from ..admin.leader.paths import NO_SUCH_PATH, inode_at
from ..admin.snapshots.requests import some
from ..console import count, echo, on_one_line
from ..exits import Exit, Failure
from .backup_program import BackupProgram, with_progress
from .file_backup import living_volumes
from .manifest import Manifest, Place, SavedVolume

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
