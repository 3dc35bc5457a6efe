"""Writes the record of a mount or an API connection, in the quarantine of a cache directory."""

import fcntl
import logging
import os
import re
import shlex
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path, PurePosixPath
from typing import NamedTuple, Protocol

import trio
from msgspec.structs import replace

from ...fs.codec import checksum
from ...fs.covered_directory import shown
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import DIRTY_MAX_BYTES, NAMES_CACHED_MAX
from ...fs.ports import Ports
from ...fs.ports.disk import Disk, File
from ...fs.ports.disk_real import RealFile
from ..cache.dentries import Places, path_in
from ..wholefile.cache_dir import LOST_PREFIX
from .changes import LostChange, Outcome, RecordedLossError, WriteError, cause_of, quoted
from .file_format import Batch, Piece, SavedChange, encode_index
from .record import RecordedChange, by_outcome, counted, first_names, shown_path

log = logging.getLogger(__name__)

_INODE = re.compile(r"\b(?:inode|directory) (\d+)\b")
"""How the layers without names refer to a file in the detail of an error."""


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


class _Unsaved(NamedTuple):
    """A batch that the disk has refused. ``number`` names its file, which may exist in part."""

    number: int
    batch: Batch
    pending: _Pending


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
        processes: os.PathLike[str] | None = None,
    ) -> None:
        """``ports.disk`` is the root directory of the machine. ``locate`` returns the absolute path
        of the cache directory, which need not exist, or raises TideError. ``above`` has the
        entries that lead from ``root`` into a member cluster. ``processes``: the proc file system
        that has the names of the holders of locks, if any."""
        self._processes = processes
        self._above = above
        self.unsaved_writes = 0
        self.watchers: list[Callable[[list[RecordedChange]], None]] = []
        """Each gets every batch, once it is saved or has failed."""
        self._ports = ports
        self._locate = locate
        self._point = point
        self._root = root
        self._cluster = ""
        self._writer = f"{ports.clock.wall_ns():016x}{ports.randomness.bytes(4).hex()}"
        self._batches = 0
        self._unsaved = 0
        self._unsaved_waiting: set[int] = set()
        self._disk_error = ""
        self._retained: list[_Unsaved] = []
        """The batches for ``save_again``."""
        self._caches: list[EntrySource] = []
        self._lost_places: Places = {}
        """The entries of lost changes, which the caches forget."""
        self._places: Places = {}
        self._jobs: deque[_Pending | _Withdrawal | _Unsaved] = deque()
        self._waiting: dict[int, tuple[PurePosixPath, File]] = {}
        """The files of the WAITING changes by inode, each open and locked."""
        self._recorded: dict[int, list[RecordedChange]] = {}
        """The losses and conflict copies that can explain the error of an inode."""
        self._earlier: list[RecordedChange] = []
        self._saved: trio.Event | None = None

    def serve(self, cluster: str, names: EntrySource) -> None:
        """Use the names that one more client knows."""
        self._cluster = cluster
        self._caches.append(names)
        self._remember(change for change in self._earlier if change.batch.cluster == cluster)
        self._earlier = []

    def inherit(self, changes: Iterable[RecordedChange]) -> None:
        """Before ``serve``: what earlier processes have recorded. A takeover passes on errors."""
        self._earlier = list(changes)

    def earlier_files(self) -> tuple[Disk, list[str]]:
        """The files that other processes have written, the oldest first. Raises TideError."""
        disk = self._ports.disk
        prefix = PurePosixPath(self._locate().lstrip("/"), LOST_PREFIX)
        names = disk.names(str(prefix.parent)) if disk.exists(str(prefix.parent)) else []
        found = (name for name in names if name.startswith(prefix.name))
        earlier = sorted(name for name in found if not name.startswith(prefix.name + self._writer))
        return disk, [str(prefix.parent / name) for name in earlier]

    def add(self, tasks: trio.Nursery, change: LostChange) -> None:
        """See ``Salvage``. The save runs in ``tasks``, even if they are cancelled, or in
        ``wait_saved`` if they have ended."""
        pending = self._pending(change.inode if change.outcome is Outcome.WAITING else 0)
        pieces = []
        for offset, data in change.pieces:
            pieces.append(Piece(offset, len(data), pending.data_bytes, checksum(data)))
            pending.data.append(bytes(data))
            pending.data_bytes += len(data)
        linked = self._linked(change.inode) if change.is_link else ""
        saved = self._described(change.inode, change.what, "", change.entry)
        cause = cause_of(change.cause)
        if change.inode and change.outcome in (Outcome.LOST, Outcome.WAITING):
            cause = self._with_paths(cause, self._places)
        if change.arguments:
            cause += f". {change.arguments}"
        if linked:
            cause += f". It is another name of {linked}"
        text = cause.encode(errors="backslashreplace")
        saved = replace(saved, cause=text, size=change.size, pieces=pieces, basis=change.basis)
        pending.changes.append(replace(saved, outcome=change.outcome.value))
        self._start(tasks)

    def add_lost_lock(self, tasks: trio.Nursery, inode: int, pid: int) -> None:
        """See ``Salvage``."""
        holder = f"process {pid}" if pid else "a process outside the mount's pid namespace"
        if pid and self._processes is not None:
            with suppress(OSError):  # the process has ended, or is hidden
                command = Path(self._processes, str(pid), "comm").read_bytes().strip()
                holder += f" ({command.decode(errors='backslashreplace')})"
        cause = TideError(Code.DEVICE_ERROR, f"it was held by {holder}")
        self.add(tasks, LostChange(inode, "lock", cause, outcome=Outcome.LOCK_LOST))

    def withdraw(self, tasks: trio.Nursery, inode: int) -> None:
        """See ``Salvage``."""
        self._jobs.append(_Withdrawal(inode))
        self._start(tasks)

    def add_container(self, tasks: trio.Nursery, inode: int, path: str, cause: str) -> None:
        """Sync and describe a container that was quarantined as ``path``."""
        changes = self._pending(0).changes
        saved = self._described(inode, "write", self._with_paths(cause, self._places), None)
        changes.append(replace(saved, container=path))
        self._start(tasks)

    def _pending(self, waiting: int) -> _Pending:
        """The batch for the next change. A WAITING change has its own, to be withdrawn with it."""
        # One scan of the caches serves all changes until the next write.
        if not any(isinstance(job, _Pending) for job in self._jobs):
            self._places = self._scan_places()
        last = self._jobs[-1] if self._jobs else None
        if waiting or not isinstance(last, _Pending) or last.waiting:
            self._jobs.append(last := _Pending(waiting))
        return last

    def _scan_places(self) -> Places:
        places = dict(self._lost_places)
        for cache in self._caches:
            places |= cache.places()
        return places if self._above is None else places | self._above.places()

    def _path(self, inode: int, places: Places) -> str | None:
        """None if not even the last name is known."""
        top, names = path_in(places, inode, self._root)
        if top != self._root and not names:
            return None
        return shown_path(os.fsencode(self._point), 0 if top == self._root else top, names)

    def _with_paths(self, text: str, places: Places) -> str:
        return _INODE.sub(lambda found: self._path(int(found[1]), places) or found[0], text)

    # --- the errors that the record explains

    def is_discarded(self, inodes: Collection[int]) -> bool:
        """See ``Salvage``."""
        changes = self._changes_of(inodes)
        is_settled = not (self._jobs or self.is_saving)
        return bool(changes) and is_settled and not any(map(self._remains, changes))

    def forget_discarded(self, inodes: Collection[int]) -> None:
        """See ``Salvage``."""
        for inode in inodes:
            if remaining := list(filter(self._remains, self._recorded.pop(inode, ()))):
                self._recorded[inode] = remaining

    def final_error(self, errors: Sequence[WriteError]) -> TideError | None:
        """See ``Salvage``. An error that only a conflict copy explains is no loss."""
        lost: list[tuple[RecordedChange, TideError]] = []
        unrecorded: TideError | None = None
        for inodes, error in errors:
            changes = self._changes_of(inodes)
            if not changes and unrecorded is None:
                unrecorded = self._unrecorded(inodes, error)
            lost += (
                (change, error)
                for change in changes
                if change.outcome is Outcome.LOST and self._remains(change)
            )
        if not lost:
            return unrecorded
        first, error = lost[0]
        detail = f"changes of {first_names(change.path for change, _ in lost)} were not applied"
        has_one_cause = all(change.cause == first.cause for change, _ in lost)
        detail += f" ({first.cause})" if has_one_cause else f" ({first.path}: {first.cause})"
        if first.source is None:
            return error.copy(detail)
        cache = shlex.quote(self._point or shown(str(first.source.parent.parent)))
        detail += f". `tidefs salvage {cache}` lists them with their remedies"
        if unrecorded is not None:
            return error.copy(f"{detail}; also {unrecorded}")
        return RecordedLossError(error.code, detail, data=error.data)

    def _unrecorded(self, inodes: Collection[int], error: TideError) -> TideError:
        places = self._scan_places()
        detail = self._with_paths(error.detail, places)
        if paths := first_names(self._path(inode, places) or f"inode-{inode}" for inode in inodes):
            detail = f"check {paths}, and repeat the last changes: {detail}".removesuffix(": ")
        return error.copy(detail)

    def _remember(self, changes: Iterable[RecordedChange]) -> None:
        for change in changes:
            if change.outcome in (Outcome.LOST, Outcome.COPIED):
                self._recorded.setdefault(change.saved.inode, []).append(change)

    def _changes_of(self, inodes: Collection[int]) -> list[RecordedChange]:
        return [change for inode in inodes for change in self._recorded.get(inode, ())]

    def _remains(self, change: RecordedChange) -> bool:
        return change.source is None or self._ports.disk.exists(str(change.source).lstrip("/"))

    # --- saving

    @property
    def is_saving(self) -> bool:
        """Whether any change waits for the disk."""
        return self._saved is not None

    @property
    def failure(self) -> str:
        """How many changes could not be saved, and why; empty if all were."""
        what = counted(Outcome.LOST, self._unsaved)
        text = f"{what} could not be saved on the local disk ({self._disk_error})"
        return text if self._unsaved else ""

    @property
    def lacks_changes(self) -> bool:
        """See ``Salvage``."""
        return bool(self._unsaved or self._unsaved_waiting)

    def save_again(self, tasks: trio.Nursery) -> None:
        """Start another attempt for the changes in ``failure``."""
        if self._retained and not self.is_saving:
            self._jobs.extend(self._retained)
            self._start(tasks)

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
                    elif isinstance(job, _Unsaved):
                        await self._save_retained(job)
                    elif job.inode in self._waiting:
                        await self._end_waiting(job.inode)
                    else:
                        self._unsaved_waiting.discard(job.inode)
        finally:
            self._saved = None
            self._places = {}
            saved.set()

    async def _end_waiting(self, inode: int) -> None:
        path, file = self._waiting.pop(inode)
        with closing(file), suppress(TideError):
            self._ports.disk.remove(str(path))
            await self._ports.disk.sync_directory(str(path.parent))

    async def _save_batch(self, pending: _Pending) -> None:
        now_ns = self._ports.clock.wall_ns()
        point = os.fsencode(self._point)
        batch = Batch(point, self._cluster, self._writer, now_ns, pending.changes)
        self._batches += 1
        number = self._batches
        try:
            recorded = await self._record(number, batch, pending)
        except TideError as error:
            if pending.waiting in self._waiting:  # a part of the file would count as a loss
                await self._end_waiting(pending.waiting)
            if pending.waiting:
                self._unsaved_waiting.add(pending.waiting)
            recorded = [RecordedChange(change, batch, None) for change in batch.changes]
            self._failed(recorded, error)
            retained_bytes = sum(one.pending.data_bytes for one in self._retained)
            if not pending.waiting and retained_bytes < DIRTY_MAX_BYTES:
                self._retained.append(_Unsaved(number, batch, pending))
        self._remember(recorded)
        for watcher in self.watchers:
            watcher(recorded)

    async def _save_retained(self, unsaved: _Unsaved) -> None:
        try:
            recorded = await self._record(*unsaved)
        except TideError as error:
            self._disk_error = str(error)
            return
        self._retained = [one for one in self._retained if one is not unsaved]
        self._unsaved -= sum(change.outcome is Outcome.LOST for change in recorded)
        for inode in self._recorded.keys() & {change.saved.inode for change in recorded}:
            changes = self._recorded[inode]
            self._recorded[inode] = [one for one in changes if one.batch is not unsaved.batch]
        self._remember(recorded)

    async def _record(self, number: int, batch: Batch, pending: _Pending) -> list[RecordedChange]:
        directory = self._locate()
        path = await self._write(PurePosixPath(directory.lstrip("/")), number, batch, pending)
        recorded = [RecordedChange(change, batch, Path("/", path)) for change in batch.changes]
        for outcome, group in by_outcome(recorded).items():
            log.warning(
                "recorded %s (%r): see `tidefs salvage %s`",
                counted(outcome, len(group)),
                first_names(change.subject for change in group),
                shlex.quote(shown(directory)),
            )
        return recorded

    def _failed(self, changes: list[RecordedChange], error: TideError) -> None:
        self.unsaved_writes += sum(bool(change.saved.pieces) for change in changes)
        for outcome, group in by_outcome(changes).items():
            paths = sorted({change.subject for change in group})
            if outcome is not Outcome.LOST:
                what = counted(outcome, len(group))
                log.warning("%s could not be recorded (%s); check %s", what, error, paths)
                continue
            for inode in self._waiting.keys() & {change.saved.inode for change in group}:
                self._waiting.pop(inode)[1].close()  # that copy of the data becomes the loss
            self._unsaved += len(group)
            self._disk_error = str(error)
            log.error("%s; check %s", self.failure, paths)

    async def _write(
        self, directory: PurePosixPath, number: int, batch: Batch, pending: _Pending
    ) -> PurePosixPath:
        """Everything is written before the first wait, and from then on survives a kill."""
        disk = self._ports.disk
        path = directory / f"{LOST_PREFIX}{self._writer}.{number:08x}"
        new = list(takewhile(lambda ancestor: not disk.exists(str(ancestor)), path.parents))
        for ancestor in reversed(new):  # os.makedirs makes only the last directory private
            disk.make_directory(str(ancestor))
        with closing(disk.open(str(path), create=True)) as file:
            if pending.waiting:
                self._waiting[pending.waiting] = path, _locked(disk.open(str(path)))
            offset = 0
            for part in (encode_index(batch), *pending.data):
                file.write(offset, [part])
                offset += len(part)
            await file.sync()
        for container in (change.container for change in batch.changes if change.container):
            try:
                with closing(disk.open(str(directory / container))) as file:
                    await file.sync()
            except TideError as error:
                if error.code is not Code.NO_ENTRY:  # the user may have discarded it
                    raise
        for parent in dict.fromkeys(created.parent for created in (path, path.parent, *new)):
            await disk.sync_directory(str(parent))
        return path


def _locked(file: File) -> File:
    """Show other processes that the client of a WAITING change lives. They probe the lock only
    after they have read the index, so it is free. A simulated disk has no other processes."""
    if isinstance(file, RealFile):
        with suppress(OSError):  # the change then counts as lost until it is withdrawn
            fcntl.flock(file.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
    return file


class StoredSalvage:
    """Implements ``Salvage`` for one of the clients that share a store."""

    def __init__(self, store: SalvageStore, tasks: trio.Nursery) -> None:
        self._store = store
        self._tasks = tasks

    def add(self, change: LostChange) -> None:
        self._store.add(self._tasks, change)

    def add_lost_lock(self, inode: int, pid: int) -> None:
        self._store.add_lost_lock(self._tasks, inode, pid)

    def withdraw(self, inode: int) -> None:
        self._store.withdraw(self._tasks, inode)

    async def wait_saved(self) -> None:
        await self._store.wait_saved()

    @property
    def unsaved_writes(self) -> int:
        return self._store.unsaved_writes

    @property
    def lacks_changes(self) -> bool:
        return self._store.lacks_changes

    def is_discarded(self, inodes: Collection[int]) -> bool:
        return self._store.is_discarded(inodes)

    def forget_discarded(self, inodes: Collection[int]) -> None:
        self._store.forget_discarded(inodes)

    def final_error(self, errors: Sequence[WriteError]) -> TideError | None:
        return self._store.final_error(errors)
