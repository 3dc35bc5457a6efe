"""Saves the lost changes of a mount or an API connection in the quarantine of a cache directory."""

import logging
import os
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import takewhile
from pathlib import PurePosixPath
from typing import Protocol

import trio
from msgspec.structs import replace

from ..fs.codec import checksum
from ..fs.errors import Code, TideError
from ..fs.ids import ROOT
from ..fs.limits import NAMES_CACHED_MAX
from ..fs.ports import Ports
from .cache.dentries import DentryCache, Places, path_in
from .salvage import LostChange, quoted
from .salvage_format import Batch, Piece, SavedChange, encode_index
from .wholefile.cache_dir import LOST_PREFIX

log = logging.getLogger(__name__)


class EntrySource(Protocol):
    """Knows the directory and the name of some inodes."""

    def places(self) -> Places:
        """The entry of each such inode."""
        ...


class SalvageStore:
    """Receives the lost changes of one mount in one cluster. Changes that arrive during a save form
    the next batch."""

    def __init__(
        self,
        ports: Ports,
        locate: Callable[[], str],
        point: str = "",
        root: int = ROOT,
        above: EntrySource | None = None,
    ) -> None:
        """``ports.disk`` is the root directory of the machine. ``locate`` returns the absolute path
        of the cache directory, which need not exist, or raises TideError. ``above`` has the
        entries that lead from ``root`` into a member cluster."""
        self._above = above
        self.failure = ""
        """How many changes could not be saved, and why; empty if all were."""
        self._ports = ports
        self._locate = locate
        self._point = point
        self._root = root
        self._cluster = ""
        self._writer = f"{ports.clock.wall_ns():016x}{ports.randomness.bytes(4).hex()}"
        self._batches = 0
        self._unsaved = 0
        self._caches: list[DentryCache] = []
        self._lost_places: Places = {}
        """The entries of lost changes, which the caches forget."""
        self._places: Places = {}
        self._changes: list[SavedChange] = []
        self._data: list[bytes] = []
        self._data_bytes = 0
        self._saved: trio.Event | None = None

    def serve(self, cluster: str, names: DentryCache) -> None:
        """Use the names that one more client knows."""
        self._cluster = cluster
        self._caches.append(names)

    def add(self, tasks: trio.Nursery, change: LostChange) -> None:
        """Implements ``Salvage``. The save runs in ``tasks``, even if they are cancelled, or in
        ``wait_saved`` if they have ended."""
        pieces = []
        for offset, data in change.pieces:
            pieces.append(Piece(offset, len(data), self._data_bytes, checksum(data)))
            self._data.append(bytes(data))
            self._data_bytes += len(data)
        error = change.cause  # the general text of STALE_VERSION is about chunks
        cause = error.detail if error.code is Code.STALE_VERSION else str(error)
        if change.arguments:
            cause += f". {change.arguments}"
        if change.is_link:
            cause += f". It is another name of {self._linked(change.inode)}"
        saved = self._described(change.inode, change.what, cause, change.entry)
        self._queue(tasks, replace(saved, size=change.size, pieces=pieces))

    def add_container(self, tasks: trio.Nursery, inode: int, path: str, cause: str) -> None:
        """Sync and describe a container that was quarantined as ``path``."""
        self._queue(tasks, replace(self._described(inode, "write", cause, None), container=path))

    @property
    def is_saving(self) -> bool:
        """Whether any change waits for the disk."""
        return self._saved is not None

    async def wait_saved(self) -> None:
        """Wait until each change is on stable storage, or counted in ``failure``."""
        while self._saved is not None:
            await self._saved.wait()
        if self._changes:
            self._saved = trio.Event()
            await self._save_all(self._saved)

    def _linked(self, inode: int) -> str:
        """The file of a lost link. The caches may have only its new name."""
        if inode not in self._lost_places:
            return f"inode-{inode}"
        earlier = self._described(inode, "", "", self._lost_places[inode])
        top = b"inode-%d" % earlier.top if earlier.top else b""
        return quoted(b"/".join([top, *earlier.names]))

    def _described(
        self, inode: int, what: str, cause: str, entry: tuple[int, bytes] | None
    ) -> SavedChange:
        if not self._changes:  # one scan of the caches serves the batch
            self._places = dict(self._lost_places)
            for cache in self._caches:
                self._places |= cache.places()
            if self._above is not None:
                self._places |= self._above.places()
        if entry is not None:
            if len(self._lost_places) >= NAMES_CACHED_MAX:
                self._lost_places.clear()
            self._lost_places[inode] = entry
            self._places[inode] = entry
        top, names = path_in(self._places, inode, self._root)
        text = cause.encode(errors="backslashreplace")
        return SavedChange(inode, 0 if top == self._root else top, names, what, text)

    def _queue(self, tasks: trio.Nursery, change: SavedChange) -> None:
        self._changes.append(change)
        if self._saved is None:
            with suppress(RuntimeError):  # a forced unmount has closed the nursery
                tasks.start_soon(self._save_all, saved := trio.Event())
                self._saved = saved

    async def _save_all(self, saved: trio.Event) -> None:
        try:
            with trio.CancelScope(shield=True):
                while self._changes:
                    await self._save_batch()
        finally:
            self._saved = None
            saved.set()

    async def _save_batch(self) -> None:
        changes, data, now_ns = self._changes, self._data, self._ports.clock.wall_ns()
        self._changes, self._data, self._data_bytes, self._places = [], [], 0, {}
        batch = Batch(os.fsencode(self._point), self._cluster, self._writer, now_ns, changes)
        try:
            directory = self._locate()
            await self._write(PurePosixPath(directory.lstrip("/")), batch, data)
        except TideError as error:
            self._unsaved += len(changes)
            self.failure = (
                f"{self._unsaved:,} lost change{'' if self._unsaved == 1 else 's'}"
                f" could not be saved on the local disk ({error})"
            )
            paths = sorted({os.fsdecode(b"/".join(one.names)) for one in changes})
            log.error("%s; check %s", self.failure, paths)
        else:
            log.warning("lost changes are saved in %s: see `tidefs salvage`", directory)

    async def _write(self, directory: PurePosixPath, batch: Batch, data: list[bytes]) -> None:
        """Everything is written before the first wait, and from then on survives a kill."""
        disk = self._ports.disk
        self._batches += 1
        path = directory / f"{LOST_PREFIX}{self._writer}.{self._batches:08x}"
        new = list(takewhile(lambda one: not disk.exists(str(one)), path.parents))
        for one in reversed(new):  # os.makedirs makes only the last directory private
            disk.make_directory(str(one))
        with closing(disk.open(str(path), create=True)) as file:
            offset = 0
            for part in (encode_index(batch), *data):
                file.write(offset, [part])
                offset += len(part)
            await file.sync()
        for container in (one.container for one in batch.changes if one.container):
            try:
                with closing(disk.open(str(directory / container))) as file:
                    await file.sync()
            except TideError as error:
                if error.code is not Code.NO_ENTRY:  # the user may have discarded it
                    raise
        for parent in dict.fromkeys(one.parent for one in (path, path.parent, *new)):
            await disk.sync_directory(str(parent))
