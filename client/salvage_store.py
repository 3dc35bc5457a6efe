"""Saves the lost changes of a mount or an API connection in the quarantine of a cache directory."""

import logging
import os
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import PurePosixPath
from typing import NamedTuple, Protocol

import trio
from msgspec.structs import replace

from ..fs.codec import checksum
from ..fs.errors import Code, TideError
from ..fs.ids import ROOT
from ..fs.limits import NAMES_CACHED_MAX
from ..fs.ports import Ports
from .cache.dentries import DentryCache, Places, path_in
from .salvage import LostChange, Outcome, quoted
from .salvage_format import Batch, Piece, SavedChange, encode_index
from .wholefile.cache_dir import LOST_PREFIX

log = logging.getLogger(__name__)


class EntrySource(Protocol):
    """Knows the directory and the name of some inodes."""

    def places(self) -> Places:
        """The entry of each such inode."""
        ...


@dataclass
class _Pending:
    """The changes of one file in the quarantine. ``waiting``: the inode of its only change, if that
    is WAITING."""

    waiting: int = 0
    changes: list[SavedChange] = field(default_factory=list)
    data: list[bytes] = field(default_factory=list)
    data_bytes: int = 0


class _Withdrawal(NamedTuple):
    inode: int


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
        self.unsaved_writes = 0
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
        self._jobs: deque[_Pending | _Withdrawal] = deque()
        self._waiting: dict[int, PurePosixPath] = {}
        """The files of the WAITING changes, by inode."""
        self._saved: trio.Event | None = None

    def serve(self, cluster: str, names: DentryCache) -> None:
        """Use the names that one more client knows."""
        self._cluster = cluster
        self._caches.append(names)

    def add(self, tasks: trio.Nursery, change: LostChange) -> None:
        """See ``Salvage``. The save runs in ``tasks``, even if they are cancelled, or in
        ``wait_saved`` if they have ended."""
        pending = self._pending(change.inode if change.outcome is Outcome.WAITING else 0)
        pieces = []
        for offset, data in change.pieces:
            pieces.append(Piece(offset, len(data), pending.data_bytes, checksum(data)))
            pending.data.append(bytes(data))
            pending.data_bytes += len(data)
        error = change.cause  # the general text of STALE_VERSION is about chunks
        cause = error.detail if error.code is Code.STALE_VERSION else str(error)
        if change.arguments:
            cause += f". {change.arguments}"
        if change.is_link:
            cause += f". It is another name of {self._linked(change.inode)}"
        saved = self._described(change.inode, change.what, cause, change.entry)
        saved = replace(saved, size=change.size, pieces=pieces, outcome=change.outcome.value)
        pending.changes.append(saved)
        self._start(tasks)

    def withdraw(self, tasks: trio.Nursery, inode: int) -> None:
        """See ``Salvage``."""
        self._jobs.append(_Withdrawal(inode))
        self._start(tasks)

    def add_container(self, tasks: trio.Nursery, inode: int, path: str, cause: str) -> None:
        """Sync and describe a container that was quarantined as ``path``."""
        changes = self._pending(0).changes
        changes.append(replace(self._described(inode, "write", cause, None), container=path))
        self._start(tasks)

    def _pending(self, waiting: int) -> _Pending:
        """The batch for the next change. A WAITING change has its own, to be withdrawn with it."""
        if not self._jobs:  # one scan of the caches serves all changes until the next write
            self._places = dict(self._lost_places)
            for cache in self._caches:
                self._places |= cache.places()
            if self._above is not None:
                self._places |= self._above.places()
        last = self._jobs[-1] if self._jobs else None
        if waiting or not isinstance(last, _Pending) or last.waiting:
            self._jobs.append(last := _Pending(waiting))
        return last

    @property
    def is_saving(self) -> bool:
        """Whether any change waits for the disk."""
        return self._saved is not None

    async def wait_saved(self) -> None:
        """Wait until each change is on stable storage, or counted in ``failure``."""
        while self._saved is not None:
            await self._saved.wait()
        if self._jobs:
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
        if entry is not None:
            if len(self._lost_places) >= NAMES_CACHED_MAX:
                self._lost_places.clear()
            self._lost_places[inode] = entry
            self._places[inode] = entry
        top, names = path_in(self._places, inode, self._root)
        text = cause.encode(errors="backslashreplace")
        return SavedChange(inode, 0 if top == self._root else top, names, what, text)

    def _start(self, tasks: trio.Nursery) -> None:
        if self._saved is None:
            with suppress(RuntimeError):  # a forced unmount has closed the nursery
                tasks.start_soon(self._save_all, saved := trio.Event())
                self._saved = saved

    async def _save_all(self, saved: trio.Event) -> None:
        try:
            with trio.CancelScope(shield=True):
                while self._jobs:
                    job = self._jobs.popleft()
                    if isinstance(job, _Pending):
                        await self._save_batch(job)
                    elif (path := self._waiting.pop(job.inode, None)) is not None:
                        await self._delete(path)
        finally:
            self._saved, self._places = None, {}
            saved.set()

    async def _delete(self, path: PurePosixPath) -> None:
        with suppress(TideError):  # the user may have discarded it
            self._ports.disk.remove(str(path))
            await self._ports.disk.sync_directory(str(path.parent))

    async def _save_batch(self, pending: _Pending) -> None:
        changes, now_ns = pending.changes, self._ports.clock.wall_ns()
        batch = Batch(os.fsencode(self._point), self._cluster, self._writer, now_ns, changes)
        try:
            directory = self._locate()
            path = await self._write(PurePosixPath(directory.lstrip("/")), batch, pending.data)
        except TideError as error:
            self.unsaved_writes += sum(bool(one.pieces) for one in changes)
            self._unsaved += len(changes)
            self.failure = (
                f"{self._unsaved:,} lost change{'' if self._unsaved == 1 else 's'}"
                f" could not be saved on the local disk ({error})"
            )
            paths = sorted({os.fsdecode(b"/".join(one.names)) for one in changes})
            log.error("%s; check %s", self.failure, paths)
        else:
            if pending.waiting:
                self._waiting[pending.waiting] = path
            log.warning("lost changes are saved in %s: see `tidefs salvage`", directory)

    async def _write(
        self, directory: PurePosixPath, batch: Batch, data: list[bytes]
    ) -> PurePosixPath:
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
        return path


class StoredSalvage:
    """Implements ``Salvage`` for one of the clients that share a store."""

    def __init__(self, store: SalvageStore, tasks: trio.Nursery) -> None:
        self._store = store
        self._tasks = tasks

    def add(self, change: LostChange) -> None:
        self._store.add(self._tasks, change)

    def withdraw(self, inode: int) -> None:
        self._store.withdraw(self._tasks, inode)

    async def wait_saved(self) -> None:
        await self._store.wait_saved()

    @property
    def unsaved_writes(self) -> int:
        return self._store.unsaved_writes
