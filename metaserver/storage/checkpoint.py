"""Checkpoints: copies of the state on stable storage, from which recovery replays the log.

Each is a directory with the copy and a manifest, which has its index, term and checksum. The last
two are retained, with the log from the older one on, so a damaged newer checkpoint costs only time.
If there is no space for a third, the older is removed before the next is created.

Increments beside the copy hold later changes (``increment.py``). They only shorten the replay of
the log, and are never required. Only the newest checkpoint retains them.

A checkpoint from the leader is marked as *received* until it is installed. Only a received
checkpoint may be ahead of this member's log.
"""

import logging
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
import xxhash

from ...fs.codec import checksum, decode, pack
from ...fs.errors import Code, TideError
from ...fs.limits import MIB
from ...fs.messages.base import Message
from ...fs.ports.disk import Disk, DiskSpace, File
from ...fs.ports.replace_file import replace_file
from .changed_keys import ChangedKeys
from .damage import discard, is_set_aside, set_aside
from .increment import FORMAT as INCREMENT_FORMAT
from .increment import Header, Increment, open_increment, write_increment
from .log import Log
from .store import Store, Stores

DIRECTORY = "checkpoints"
RETAINED = 2
_NEW = f"{DIRECTORY}/new"
_OLD = f"{DIRECTORY}/old"
STATE = "state"
_MANIFEST = "manifest"
_INCREMENT = "changes-"
_AGAIN = ".2"
"""Appended to the name of a second checkpoint of the same entry."""
_FORMAT = 2
_FORMATS_READ = (1, 2)
"""Format 1 lacks ``received``, and its state may be slightly later than its index."""
_CHECKSUM_BYTES = 8
_PIECE_BYTES = 4 * MIB

log = logging.getLogger(__name__)


class Manifest(Message):
    """Describes a checkpoint: the state after the entry ``index``, of ``term``, was applied."""

    format: int
    cluster: str
    index: int
    term: int
    length: int  # of the file with the state, in bytes
    checksum: int  # of that file, xxh3-64
    received: bool = False  # from the leader, and not installed yet


class Checkpoint(NamedTuple):
    """A checkpoint with a valid manifest. ``verify`` checks its state."""

    directory: str
    manifest: Manifest

    @property
    def state_path(self) -> str:
        """The path of the state file, for ``Stores.open_copy``."""
        return f"{self.directory}/{STATE}"


class _Baseline(NamedTuple):
    """The last checkpoint of a store, and the keys that have changed since."""

    directory: str
    until: int
    """The last entry that the checkpoint and its increments cover."""
    changed: ChangedKeys


class Checkpoints:
    """The checkpoints in one data directory."""

    def __init__(self, disk: Disk, cluster: str) -> None:
        self._disk = disk
        self._cluster = cluster
        self._baseline: _Baseline | None = None
        self.retained: list[Manifest] = []
        """The manifests that were last found, the newest first."""
        self.is_in_doubt = True
        """Whether the newest checkpoint may be damaged: ``intact_index`` finds out."""

    def doubt(self) -> None:
        """Report that a checkpoint could not be used."""
        self.is_in_doubt = True
        self._baseline = None

    async def found(self) -> list[Checkpoint]:
        """Return the checkpoints with a valid manifest, the newest first. Log a warning for
        others."""
        if not self._disk.exists(DIRECTORY):
            return []
        checkpoints: list[Checkpoint] = []
        for name in reversed(self._disk.names(DIRECTORY)):
            directory = f"{DIRECTORY}/{name}"
            if directory in (_NEW, _OLD) or is_set_aside(name):
                continue
            try:
                checkpoints.append(Checkpoint(directory, await self._read_manifest(directory)))
            except TideError as error:
                log.warning("the checkpoint in %s is ignored: %s", directory, error)
        self.retained = [checkpoint.manifest for checkpoint in checkpoints]
        return checkpoints

    async def _read_manifest(self, directory: str) -> Manifest:
        path = f"{directory}/{_MANIFEST}"
        file = self._disk.open(path)
        try:
            data = await file.read(0, file.size())
        finally:
            file.close()
        digest = data[:_CHECKSUM_BYTES]
        packed = data[_CHECKSUM_BYTES:]
        if digest != checksum(packed).to_bytes(_CHECKSUM_BYTES, "little"):
            raise TideError(Code.CORRUPT, f"{path} does not match its checksum")
        manifest = decode(Manifest, packed)
        if manifest.format not in _FORMATS_READ:
            raise TideError(Code.NOT_SUPPORTED, f"{path} is in format {manifest.format}")
        if manifest.cluster != self._cluster:
            raise TideError(Code.FOREIGN_FOLDER, f"{path} belongs to cluster {manifest.cluster}")
        return manifest

    async def verify(self, checkpoint: Checkpoint, *, on_device: bool = False) -> None:
        """Read the whole copy. CORRUPT, naming the file, if it does not match its checksum.

        ``on_device``: read from the device, not from the page cache.
        """
        manifest = checkpoint.manifest
        file = self._disk.open(checkpoint.state_path)
        try:
            if on_device:
                file.drop_cached()
            length, digest = await _digest(file)
        finally:
            file.close()
        if (length, digest) != (manifest.length, manifest.checksum):
            raise TideError(
                Code.CORRUPT, f"{checkpoint.state_path} does not match the checksum in its manifest"
            )

    async def make(self, store: Store, index: int, term: int) -> int:
        """Create a checkpoint of the state, which has applied ``index`` and is committed.

        It is on stable storage when this returns. Returns the index after which the log is still
        needed. TideError: no checkpoint was created, and nothing has changed.
        """
        self._baseline = None
        self._disk.make_directory(DIRECTORY)
        if self._disk.exists(_NEW):
            try:
                self._disk.remove(_NEW)
            except TideError as error:
                set_aside(self._disk, _NEW, error)
        self._disk.make_directory(_NEW)
        try:
            # No await before this point: the copy starts immediately, so it is at ``index``.
            store.changed.take()
            store.changed.large_bytes = 0
            await store.copy_to(f"{_NEW}/{STATE}")
            length, digest = await self._measure_copy(_NEW)
            manifest = Manifest(_FORMAT, self._cluster, index, term, length, digest)
            await self._write_manifest(_NEW, manifest)
            directory = _directory_of(index)
            while self._disk.exists(directory):
                directory += _AGAIN
            await self._put_in_place(_NEW, directory)
        except TideError:
            await self._disk.remove_large(_NEW)
            raise
        self._baseline = _Baseline(directory, index, store.changed)
        found = await self.found()
        return await self._retain(found[:RETAINED])

    async def _measure_copy(self, directory: str) -> tuple[int, int]:
        """The length and checksum of the synced copy of a state in a directory."""
        file = self._disk.open(f"{directory}/{STATE}")
        try:
            return await _digest(file)
        finally:
            file.close()

    async def add_changes(self, store: Store, index: int, term: int, oplog: Log) -> bool:
        """Add an increment to the newest checkpoint, instead of a full copy as in ``make``.

        False: the changed keys are unknown, or the log is damaged, and nothing was done.
        TideError: nothing was added.
        """
        baseline = self._baseline
        self._baseline = None
        if baseline is None or store.changed is not baseline.changed:
            return False
        changes = store.changed.take()
        if changes is None or not self._disk.exists(baseline.directory):
            return False
        header = Header(INCREMENT_FORMAT, self._cluster, baseline.until, index, term)
        path = f"{baseline.directory}/{_INCREMENT}{index:020d}"
        # No await before this: the values are at ``index``.
        with store.pairs(changes.in_order()) as pairs:
            await store.sync()
            try:
                await write_increment(self._disk, path, header, pairs, changes.sources, oplog)
            except TideError as error:
                if error.code is not Code.CORRUPT:
                    raise
                log.warning("a full checkpoint is created, because the log is damaged: %s", error)
                return False
        self._baseline = baseline._replace(until=index)
        return True

    async def restore(self, stores: Stores, checkpoint: Checkpoint, oplog: Log) -> Store:
        """Create a working copy from a verified checkpoint and its increments within the log."""
        increments = await self._increments(checkpoint, oplog)
        store = await stores.open_copy(checkpoint.state_path, increments)
        store.changed.take()
        index = increments[-1].header.index if increments else checkpoint.manifest.index
        self._baseline = _Baseline(checkpoint.directory, index, store.changed)
        return store

    async def _increments(self, checkpoint: Checkpoint, oplog: Log) -> list[Increment]:
        """Return the increments that are valid and consecutive."""
        found: list[Increment] = []
        index = checkpoint.manifest.index
        for name in self._disk.names(checkpoint.directory):
            if not name.startswith(_INCREMENT) or not name.removeprefix(_INCREMENT).isdecimal():
                continue
            path = f"{checkpoint.directory}/{name}"
            try:
                increment = await open_increment(self._disk, path, oplog)
                await increment.read(lambda _: None)
            except TideError as error:
                log.warning("%s is ignored, and the log is used: %s", path, error)
                continue
            header = increment.header
            is_next = (header.cluster, header.since) == (self._cluster, index)
            if is_next and header.index <= oplog.last_index:
                found.append(increment)
                index = header.index
        return found

    async def drop_spare(self) -> int:
        """Free space by retaining only the newest valid checkpoint. Returns an index, as ``make``
        does.

        All checkpoints are retained while a received one waits to be installed.
        """
        retained = await self.found()
        if not any(checkpoint.manifest.received for checkpoint in retained):
            while len(retained) > 1:
                retained = retained[:1] if await self._is_good(retained[0]) else retained[1:]
        return await self._retain(retained)

    async def intact_index(self) -> int:
        """The index of the newest checkpoint; 0 if there is none, or it is damaged."""
        found = await self.found()
        self.is_in_doubt = False
        if not found:
            return 0
        is_verified = self._baseline is not None and self._baseline.directory == found[0].directory
        return found[0].manifest.index if is_verified or await self._is_good(found[0]) else 0

    async def _is_good(self, checkpoint: Checkpoint) -> bool:
        try:
            await self.verify(checkpoint, on_device=True)
        except TideError as error:
            log.warning("the checkpoint in %s cannot be used: %s", checkpoint.directory, error)
            return False
        return True

    def space(self) -> DiskSpace:
        """The free space on the disk."""
        return self._disk.space()

    async def adopt(
        self, directory: str, *, index: int, term: int, length: int, checksum: int
    ) -> Checkpoint:
        """Turn a directory into a checkpoint. Its `state` came from the leader, and was verified
        and synced. A crash before the end leaves the directory where it was.

        ``Driver.install`` installs the checkpoint next; after a crash, recovery does.
        """
        self._disk.make_directory(DIRECTORY)
        manifest = Manifest(_FORMAT, self._cluster, index, term, length, checksum, received=True)
        await self._write_manifest(directory, manifest)
        await self._put_in_place(directory, _directory_of(index))
        return Checkpoint(_directory_of(index), manifest)

    async def adopt_copy(self, directory: str, index: int, term: int) -> Checkpoint:
        """As ``adopt``, for a `state` that ``Store.copy_to`` has just written."""
        length, digest = await self._measure_copy(directory)
        return await self.adopt(directory, index=index, term=term, length=length, checksum=digest)

    async def update_manifest(
        self, checkpoint: Checkpoint, index: int, term: int, *, received: bool
    ) -> Checkpoint:
        """Update the position of a received checkpoint, and whether it must still be installed."""
        manifest = msgspec.structs.replace(
            checkpoint.manifest, format=_FORMAT, index=index, term=term, received=received
        )
        if manifest != checkpoint.manifest:
            await self._write_manifest(checkpoint.directory, manifest)
        return Checkpoint(checkpoint.directory, manifest)

    async def _put_in_place(self, staged: str, directory: str) -> None:
        """Give a complete checkpoint its final name."""
        await self._disk.sync_directory(DIRECTORY)
        await self._disk.sync_directory("")  # the data directory has the entry of DIRECTORY
        await self._remove_old(directory)
        self._disk.rename(staged, directory)
        await self._disk.sync_directory(DIRECTORY)

    async def _write_manifest(self, directory: str, manifest: Manifest) -> None:
        packed = pack(manifest)
        digest = checksum(packed).to_bytes(_CHECKSUM_BYTES, "little")
        await replace_file(self._disk, f"{directory}/{_MANIFEST}", [digest, packed])

    async def _retain(self, retained: Sequence[Checkpoint]) -> int:
        """Remove all checkpoints except ``retained``, and the increments of all but the first.
        Return the index of the oldest retained one."""
        if not self._disk.exists(DIRECTORY):  # before the first checkpoint
            return 0
        self.retained = [checkpoint.manifest for checkpoint in retained]
        directories = {checkpoint.directory for checkpoint in retained}
        for name in self._disk.names(DIRECTORY):
            if f"{DIRECTORY}/{name}" not in directories and not is_set_aside(name):
                await self._remove_old(f"{DIRECTORY}/{name}")
        await self._disk.sync_directory(DIRECTORY)
        for older in retained[1:]:
            for name in reversed(self._disk.names(older.directory)):
                if name.startswith(_INCREMENT):
                    await self._disk.remove_large(f"{older.directory}/{name}")
        return min((checkpoint.manifest.index for checkpoint in retained), default=0)

    async def _remove_old(self, directory: str) -> None:
        """Remove a checkpoint. It is renamed first, so that a partly removed one is never used."""
        if not self._disk.exists(directory):
            return
        if directory != _OLD:
            await discard(self._disk, _OLD)
            self._disk.rename(directory, _OLD)
        await discard(self._disk, _OLD)


def _directory_of(index: int) -> str:
    return f"{DIRECTORY}/{index:020d}"


async def has_checksum(file: File, manifest: Manifest) -> bool:
    """Whether an open state file can be read, and matches its manifest."""
    try:
        return await _digest(file) == (manifest.length, manifest.checksum)
    except TideError:
        return False


async def _digest(file: File) -> tuple[int, int]:
    """Length and xxh3-64 of a file, read piece by piece."""
    state = xxhash.xxh3_64()
    offset = 0
    while piece := await file.read(offset, _PIECE_BYTES):
        state.update(piece)
        offset += len(piece)
    return offset, state.intdigest()
