"""Adding, adopting, draining and removing the disks of a running chunkserver.

Each change is checked before anything is written, and can be repeated after a crash.
"""

import logging
import posixpath
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import PurePosixPath

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.disks import (
    DISKS_MAX,
    ONLY_DISK,
    PATH_MAX_BYTES,
    ApplyToDisk,
    DiskAction,
    Disks,
)
from ...fs.ports.ballast import BALLAST
from ...fs.ports.directories import Directories
from ...fs.ports.disk import Disk
from ...fs.process.identity import IDENTITY, LOCK, write_identity_file
from ...fs.process.quantities import format_size
from ...fs.rpc.handshake import Identity
from ..storage.chunk_format import CHUNKS, INCOMING
from ..storage.format import REPAIR, check_not_used, check_vacant, format_directory
from ..storage.index_file import INDEX
from ..storage.journal_format import JOURNAL
from ..storage.receipts import RECEIPTS
from ..storage.recovery import BOOT
from ..storage.scrub import SCRUB
from ..storage.store import Store
from ..storage.watermark import WATERMARK
from .disk_set import DiskSet
from .open_disk import OpenDisk
from .server_files import FLOOR, GENERATION, LOGGED, MOVED, REVOKED, TERM, number_on
from .stores import combined
from .table import FIRST_ID, FIRST_PATH, TABLE, UNOPENED, DiskRecord, Label, new_label, read_label

CLOSE_TIMEOUT_S = 10.0
AT_LISTED_PATH = "with the disk at the path that `tidefs disk list` shows"


log = logging.getLogger(__name__)


class DiskAdministration:
    """Applies administrative changes to the disks, one at a time. ``verify(store, owner)`` has the
    replicas of a disk compared with the others, and returns how many have no other."""

    def __init__(
        self,
        disks: DiskSet,
        term: Callable[[], int],
        raise_floor: Callable[[int], Awaitable[None]],
        verify: Callable[[Store, int], Awaitable[int]],
    ) -> None:
        self._verify = verify
        self._unverified = 0
        self._term = term
        self._raise_floor = raise_floor
        self._disks = disks
        self._setup = disks.setup
        self._changing = trio.Lock()

    def listing(self) -> Disks:
        """Return the reply to GetDisks."""
        return Disks(self._disks.status())

    async def apply(self, request: ApplyToDisk) -> Disks:
        """Apply the action of an ApplyToDisk request, and return the new status of all disks."""
        actions: dict[str, Callable[[str], Awaitable[bool]]] = {
            DiskAction.ADD: self._add,
            DiskAction.ADOPT: partial(self._adopt, request=request),
            DiskAction.DRAIN: self._drain,
            DiskAction.UNDO_DRAIN: self._undo,
            DiskAction.REMOVE: self._remove,
        }
        if request.action not in actions:
            raise TideError(Code.INVALID, f"{request.action[:20]!r} is not a disk action")
        check_path(request.path)
        async with self._changing:
            self._unverified = 0
            try:
                changed = await actions[request.action](posixpath.normpath(request.path))
            except TideError as error:
                if error.code is Code.CORRUPT:
                    raise error.copy(f"{error.detail}. {REPAIR}, {AT_LISTED_PATH}") from None
                if error.code is not Code.BUSY:
                    raise
                raise TideError(Code.IN_USE, error.detail) from None  # the caller would retry BUSY
        if changed:
            log.info("disk %s: %s", request.path, request.action)
        return Disks(self._disks.status(), changed, self._unverified)

    async def add_configured(self) -> None:
        """At startup, add the configured disks that the table lacks. A disk that cannot be added is
        listed as failed."""
        for path in map(posixpath.normpath, self._setup.configured):
            if self._find(path) is None and path not in self._disks.table.removed:
                try:
                    await self._add(path)
                except TideError as error:
                    log.error("cannot add disk %s: %s", path, error)
                    if self._find(path) is None:
                        self._disks.table.disks.append(DiskRecord(path, "", failure=error.detail))
                        await self._disks.save()

    @property
    def _directories(self) -> Directories:
        if self._setup.directories is None:
            raise TideError(Code.NOT_SUPPORTED, "this chunkserver can have only one disk")
        return self._setup.directories

    def _find(self, path: str) -> DiskRecord | None:
        paths = {self._disks.path_of(record): record for record in self._disks.table.disks}
        if path in paths:  # avoids I/O on a disk, which could hang
            return paths[path]
        resolve = self._directories.resolve
        return next(
            (record for own, record in paths.items() if resolve(own) == resolve(path)), None
        )

    def _require(self, path: str) -> DiskRecord:
        record = self._find(path)
        if record is None:
            known = ", ".join(map(self._disks.path_of, self._disks.table.disks))
            raise TideError(
                Code.INVALID, f"{path} is not a disk of this chunkserver; its disks are {known}"
            )
        return record

    async def _save(self) -> None:
        if not await self._disks.save():
            raise TideError(
                Code.DEVICE_ERROR,
                "the disk table cannot be written, so a restart undoes the change: see the log of"
                " the chunkserver",
            )

    # --- add -----------------------------------------------------------------------------------

    async def _add(self, path: str, *, is_verified: bool = False) -> bool:
        known = self._find(path)
        if known is not None and self._disks.in_service(known):
            return False
        if known is not None and known.id:
            await self._retry(known, is_verified)
        else:
            await self._add_new(path, known, is_verified)
        await self._disks.files.rewrite_all()
        return True

    async def _adopt(self, path: str, request: ApplyToDisk) -> bool:
        """Become the owner of a disk of this cluster, by one atomic write, and then add it."""
        own = self._setup.identity
        disk = self._directories.disk(path)
        known = self._find(path)
        self._directories.check_private(path)
        old = await read_label(disk, own, path, any_server=True)
        if old.owner == own.server:
            return await self._add(path)
        if not {(old.owner, old.id), (old.owner, ONLY_DISK)}.isdisjoint(request.in_service):
            raise TideError(
                Code.IN_USE,
                f"chunkserver {old.owner:016x} still uses {path}, or the disk of which it is a"
                " copy: stop that chunkserver, or wait until it reports the disk as failed",
            )
        new = old._replace(owner=own.server)
        if new.id == FIRST_ID:  # which is unique only within one chunkserver
            new = new._replace(id=new_label(self._disks.ports.randomness, own.server).id)
        if known is not None and known.id not in ("", new.id):
            raise TideError(
                Code.FOREIGN_FOLDER, f"{path} is the path of another disk: mount this one elsewhere"
            )
        await self._check_new(path, new, known)
        claim = self._directories.claim(path)
        try:
            await self._inherit_fences(path)
            await self._verify_if_old(disk, old, dict(request.generations).get(old.owner))
            if disk.exists(LOGGED):  # it describes the former owner
                disk.remove(LOGGED)
                await disk.sync_directory("")
            creator = Identity(own.cluster, own.role, new.creator)
            await write_identity_file(disk, creator, new.identity_keys())
        finally:
            claim.release()
        return await self._add(path, is_verified=True)

    async def _verify_if_old(self, disk: Disk, label: Label, generation: int | None) -> None:
        """Verify the replicas of a disk, unless it has the ``generation`` in which it was last in
        service. None: that is unknown."""
        if generation is None or await number_on(disk, GENERATION) < generation:
            async with self._disks.inspecting(disk, label) as store:
                self._unverified = await self._verify(store, label.owner)

    async def _verify_own(self, path: str, label: Label) -> None:
        """Like ``_verify_if_old``, for a disk of this server that has failed or was removed."""
        listed = {record.id: record.generation for record in self._disks.table.disks}
        claim = self._directories.claim(path)
        try:
            generation = listed.get(label.id, self._disks.generation)
            await self._verify_if_old(self._directories.disk(path), label, generation)
        finally:
            claim.release()

    async def _inherit_fences(self, path: str) -> None:
        """Ensure that the term and floor of this server, which replace a disk's, are not lower."""
        disk = self._directories.disk(path)
        if (term := await number_on(disk, TERM)) > self._term():
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{path} has served a leader of term {term}, so the leader of term"
                f" {self._term()} could delete newer data: use the newest group of metaservers",
            )
        if floor := await number_on(disk, FLOOR):
            await self._raise_floor(floor)

    async def _retry(self, record: DiskRecord, is_verified: bool) -> None:
        """Return a failed disk to service."""
        path = self._disks.path_of(record)
        if not await self._disks.close(record, CLOSE_TIMEOUT_S):
            raise TideError(Code.IN_USE, f"{path} still hangs: repair it, or restart the machine")
        try:
            label = await read_label(self._disks.disk_at(record.path), self._setup.identity, path)
            await self._inherit_fences(path)
            if label.id == record.id and not is_verified:
                await self._verify_own(path, label)
            disk = await self._disks.reopen(record)
        except TideError as error:
            if error.code in (Code.CORRUPT, Code.IN_USE):
                raise
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{path} is a failed disk, and has not returned ({error.detail}). Mount it; or, if"
                " it was replaced, use `tidefs disk remove` first",
            ) from None
        await self._admit(disk)
        await self._save()

    async def _add_new(self, path: str, placeholder: DiskRecord | None, is_verified: bool) -> None:
        """Add an empty directory, or a disk of this server that was removed or has moved."""
        table = self._disks.table
        setup = self._setup
        self._directories.check_private(path)
        directory = self._directories.disk(path)
        if directory.exists(IDENTITY):
            label = await read_label(directory, setup.identity, path)
            others = await self._check_new(path, label, placeholder)
            await self._inherit_fences(path)
            if not is_verified:
                await self._verify_own(path, label)
        else:
            label = new_label(self._disks.ports.randomness, setup.identity.server)
            others = await self._check_new(path, label, placeholder)
            claim = self._directories.claim(path)
            try:
                await format_directory(
                    directory, setup.identity, setup.settings, label.identity_keys()
                )
            finally:
                claim.release()
        is_first = self._directories.resolve(path) == self._directories.resolve(setup.data)
        record = DiskRecord(FIRST_PATH if is_first else path, label.id, failure=UNOPENED)
        disk = await self._disks.reopen(record)
        # Record the disk before it accepts a replica, or a restart would not find the replica.
        table.removed += [
            other.path
            for other in table.disks
            if other not in others and self._is_configured(other.path)
        ]
        table.disks = [*others, record]
        table.removed = [removed_path for removed_path in table.removed if removed_path != path]
        try:
            await self._save()
        except TideError as error:
            disk.fail(error)
            raise
        await self._admit(disk)
        await self._save()

    def _is_configured(self, path: str) -> bool:
        return path in map(posixpath.normpath, self._setup.configured)

    async def _check_new(
        self, path: str, label: Label, known: DiskRecord | None
    ) -> list[DiskRecord]:
        """Check that a directory can become a disk. Return the records of all other disks."""
        disks = self._disks
        directories = self._directories
        for other in disks.table.disks:
            if other.id == label.id and disks.in_service(other):
                raise TideError(
                    Code.FOREIGN_FOLDER,
                    f"{path} has the identity of the disk {disks.path_of(other)}, which is in use",
                )
        others = [
            other for other in disks.table.disks if other is not known and other.id != label.id
        ]
        if len(others) >= DISKS_MAX:
            raise TideError(Code.IN_USE, f"a chunkserver can have at most {DISKS_MAX} disks")
        check_not_nested(directories, path, map(disks.path_of, others))
        if not directories.disk(path).exists(IDENTITY):
            check_not_used(directories.disk(path), path)
            check_vacant(directories.disk(path), path)
        if not self._is_configured(path):
            try:
                await disks.check_table_file()
            except TideError as error:
                raise TideError(
                    Code.BAD_CONFIG,
                    f"the chunkserver cannot record the disk ({error.detail}): in its"
                    " configuration, set disk_table to a writable file, or list the path in disks",
                ) from None
        return others

    async def _admit(self, disk: OpenDisk) -> None:
        await disk.started.wait()
        if not disk.has_failed:
            disk.monitor()
        await self._disks.admit(disk)
        if disk.has_failed:
            raise TideError(Code.DEVICE_ERROR, f"{disk.path} has failed: {disk.record.failure}")

    # --- drain ---------------------------------------------------------------------------------

    async def _drain(self, path: str) -> bool:
        record = self._require(path)
        disk = self._disks.in_service(record)
        if disk is None:
            raise TideError(
                Code.IN_USE,
                f"{path} has failed, so its replicas cannot be moved: use `tidefs disk remove`",
            )
        if record.draining:
            return False
        self._check_space(disk)
        record.draining = True
        await self._save()
        return True

    def _check_space(self, disk: OpenDisk) -> None:
        all_disks = self._disks.stores.disks
        staying = self._staying_without(disk)
        # A move within one file system frees as much as it uses.
        shared = (
            set() if self._setup.settings.capacity_bytes else {other.device for other in staying}
        )
        leaving = [
            other for other in all_disks if other not in staying and other.device not in shared
        ]
        needed = sum(other.store.table.stored_bytes_estimate for other in leaving)
        free_bytes = combined(staying).free_bytes
        if needed > free_bytes:
            raise TideError(
                Code.IN_USE,
                f"{disk.path} cannot be drained: {format_size(needed)} must move, and the other"
                f" disks have {format_size(free_bytes)} free. Add a disk, or use `tidefs"
                " chunkserver drain`",
            )

    def _staying_without(self, disk: OpenDisk) -> list[OpenDisk]:
        staying = [d for d in self._disks.stores.disks if d is not disk and not d.record.draining]
        if not staying:
            raise TideError(
                Code.IN_USE,
                f"{disk.path} is the last disk of its chunkserver that accepts replicas: add a"
                " disk, or use `tidefs chunkserver drain`",
            )
        return staying

    async def _undo(self, path: str) -> bool:
        record = self._require(path)
        if not record.draining:
            return False
        record.draining = False
        await self._save()
        return True

    # --- remove --------------------------------------------------------------------------------

    async def _remove(self, path: str) -> bool:
        disks = self._disks
        record = self._require(path)
        path = disks.path_of(record)
        disk = disks.in_service(record)
        if disk is not None:
            self._staying_without(disk)
            if disk.chunks or disks.stores.is_staging_on(disk):
                raise TideError(
                    Code.IN_USE, f"{path} has replicas: empty it first, with `tidefs disk drain`"
                )
        disks.table.disks = [other for other in disks.table.disks if other is not record]
        if self._is_configured(path):
            disks.table.removed.append(path)
        is_closed = await disks.close(record, 0 if disk is None else CLOSE_TIMEOUT_S)
        await self._save()
        if disk is not None and is_closed and not disk.has_failed:
            await self._clear(record)
        return True

    async def _clear(self, record: DiskRecord) -> None:
        """Empty the directory of a removed disk. After an interruption, it can be added again."""
        disk = self._disks.disk_at(record.path)
        try:
            files = BALLAST, TABLE, TERM, FLOOR, GENERATION, BOOT, RECEIPTS, INDEX, SCRUB, WATERMARK
            for name in (*files, LOGGED, MOVED, REVOKED, IDENTITY, JOURNAL, INCOMING, CHUNKS, LOCK):
                if disk.exists(name):
                    await disk.remove_large(name)
                    await disk.sync_directory("")
        except TideError as error:
            log.warning("cannot clear a removed disk: %s", error)


# --- whether a directory can become a disk -------------------------------------------------------


def check_path(path: str) -> None:
    """Raise INVALID unless the path is absolute, printable and within the length limit."""
    if not (path.startswith("/") and path.isprintable() and len(path.encode()) <= PATH_MAX_BYTES):
        raise TideError(
            Code.INVALID,
            f"{path[:100]!r}: the path of a disk must be absolute, printable UTF-8, and at most"
            f" {PATH_MAX_BYTES} bytes long",
        )


def check_not_nested(directories: Directories, path: str, others: Iterable[str]) -> None:
    """Raise FOREIGN_FOLDER if the directory contains one of ``others``, or is inside one of them or
    inside the data directory of any server."""
    own = PurePosixPath(directories.resolve(path))
    for other in others:
        resolved = PurePosixPath(directories.resolve(other))
        if own.is_relative_to(resolved) or resolved.is_relative_to(own):
            raise TideError(
                Code.FOREIGN_FOLDER, f"{path} overlaps the disk {other}: use another directory"
            )
    for parent in own.parents:
        above = directories.disk(str(parent))
        if above.exists(IDENTITY) and above.exists(LOCK):
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{path} is inside {parent}, the data directory of a server: use another directory",
            )
