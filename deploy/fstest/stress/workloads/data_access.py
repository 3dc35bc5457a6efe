"""One file of the workload ``data``: its expected contents, and the calls of one mount on it."""

import errno
import fcntl
import mmap
import os
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from math import inf

from .....fs.limits import CHECKSUM_BLOCK_BYTES, INLINE_MAX_BYTES
from .....fs.linux import fallocate
from ...testbed.time_source import now_s
from ..checkers import excused
from ..checkers.costs import Harm
from ..checkers.exposure import RECOVERY_S, ExposedChange, Exposure
from ..fault_log import FaultLog
from ..model import Fault, Setting, StressMount, ViolationError, WorkloadStep
from ..worker import Worker
from . import file_calls
from .base import has_whole_files, may_lose, shows_writes_at_once
from .versions import contradiction, overwritten, resized

STEPS_SHOWN = 12


class FileModel:
    """A file's versions since it was last durable. A worker holds ``lock`` while it uses the file.

    ``base``: the offset at which the versions begin; the file is a hole before it. ``writer``: the
    mount that has changed the file last. ``holder``: the mount that has the file open, in modes
    that let only one mount use it. ``in_doubt``: a fault may have lost changes, so a read can mix
    the versions until the file is rewritten. ``informed``: the mounts with a stat or open
    since the last change by another mount.
    """

    def __init__(self, name: str, home: str, base: int = 0) -> None:
        self.name = name
        self.base = base
        self.writer = home
        self.holder = ""
        self.in_doubt = False
        self.informed: set[str] = set()
        self.lock = threading.Lock()
        self.steps: deque[WorkloadStep] = deque(maxlen=STEPS_SHOWN)
        self.versions = [b""]
        self._at_risk_since_s: dict[str, float] = {}

    @property
    def contents(self) -> bytes:
        """The contents if nothing was lost."""
        return self.versions[-1]

    @property
    def unsynced_changes(self) -> int:
        """The number of versions after the last synced one."""
        return len(self.versions) - 1

    def change(self, mount: str, contents: bytes) -> None:
        """Record a change before the call that makes it."""
        self.versions.append(contents)
        self.writer = mount
        self.informed &= {mount}
        self._at_risk_since_s.setdefault(mount, now_s())

    def note_hole(self, end: int) -> None:
        """Record that the last change has filled the file with zeros up to ``end``, if a fault had
        left it shorter."""
        shortest = min(self.versions, key=len)
        if self.in_doubt and len(shortest) < end:
            self.versions.insert(-1, resized(shortest, end))

    def at_risk(self, mounts: list[StressMount]) -> list[ExposedChange]:
        """The oldest unsynced change of each mount that has one."""
        since_s = self._at_risk_since_s
        return [
            ExposedChange(mount, since_s[mount.name], file=self.name)
            for mount in mounts
            if mount.name in since_s
        ]

    def retract(self) -> None:
        """Forget the last change, which the file system does not support."""
        self.versions.pop()

    def note_faults(self, log: FaultLog) -> None:
        """Put the file in doubt if a fault can have lost one of its changes."""
        self.in_doubt |= any(
            may_lose(log, self.name, *risk) for risk in self._at_risk_since_s.items()
        )

    def note_sync(self, mount: str) -> None:
        """Record an fsync, which covers the changes of one mount."""
        if self.in_doubt:
            return
        self._at_risk_since_s.pop(mount, None)
        if not self._at_risk_since_s:
            self.versions = [self.contents]

    def note_rewrite(self, mount: str, began_s: float) -> None:
        """Record that the last change has overwritten every version, and was synced."""
        self.in_doubt = False
        self._at_risk_since_s = {mount: began_s}
        self.note_sync(mount)

    def allowed(self) -> list[bytes]:
        """The versions that a read may mix."""
        return [*self.versions] if self.in_doubt else [self.contents]


READS = "a read returns what was written"
BOUNDARIES = (0, 4096, INLINE_MAX_BYTES, CHECKSUM_BLOCK_BYTES, 2 * CHECKSUM_BLOCK_BYTES)
LENGTHS = (200, 200, 5_000, 9_000, 20_000, 70_000)
SIZE_MAX_BYTES = 250_000
"""Only an append, which is then followed by a truncation, makes a file larger."""
UNSUPPORTED = (errno.EOPNOTSUPP, errno.ENOSYS, errno.ENODEV, errno.ENOLCK)
FLAGS = {
    "O_RDONLY": os.O_RDONLY,
    "O_RDWR": os.O_RDWR,
    "O_APPEND": os.O_WRONLY | os.O_APPEND,
    "O_DSYNC": os.O_RDWR | os.O_DSYNC,
}


class FileAccess:
    """One worker's descriptors of a file. The caller holds the lock of ``file``.

    ``reads``: the number of results that were compared with the model.
    """

    def __init__(self, worker: Worker, file: FileModel, setting: Setting) -> None:
        self.file = file
        self.reads = 0
        self._worker = worker
        self._mount = worker.mount.name
        self._rng = worker.rng
        self._path = worker.directory / file.name
        self._mounts = setting.mounts
        self._scratch = setting.scratch
        self._is_coherent = shows_writes_at_once(setting.plan)
        self._has_current_paths = self._is_coherent or has_whole_files(setting.plan)
        self._descriptors: dict[str, int] = {}

    def write(self) -> None:
        """Write anywhere, also beyond the end."""
        self._write(self._rng.choice(("O_RDWR", "O_RDWR", "O_RDWR", "O_DSYNC")))

    def write_locked(self) -> None:
        """Write under a lock."""
        descriptor = self._open("O_RDWR")
        lock = self._rng.choice((fcntl.flock, fcntl.lockf))
        with suppress(OSError):
            with self._operation(lock.__name__, UNSUPPORTED, reports=True):
                lock(descriptor, fcntl.LOCK_EX)
            self._write("O_RDWR")
            with self._operation("unlock", reports=True):
                lock(descriptor, fcntl.LOCK_UN)

    def append(self) -> None:
        """Append."""
        data = self._rng.randbytes(self._length())
        descriptor = self._open("O_APPEND")
        with self._change(f"append {len(data)} bytes", self.file.contents + data):
            file_calls.write_all(descriptor, data, None)

    def truncate(self) -> None:
        """Shrink or extend the file."""
        size = self._offset()
        by_name = self._has_current_paths and self._rng.random() < 0.5
        target = self._path if by_name else self._open("O_RDWR")
        end = self.file.base + size
        contents = resized(self.file.contents, size)
        with self._change(f"truncate to {end} bytes", contents, hole_end=size):
            os.truncate(target, end)

    def allocate(self) -> None:
        """Call fallocate(2), which can extend the file."""
        offset, length = self._extent()
        contents = self.file.contents.ljust(offset + length, b"\0")
        self._fallocate("allocate", 0, offset, length, contents)

    def punch(self) -> None:
        """Punch a hole."""
        (offset, length) = self._extent()
        old = self.file.contents
        contents = overwritten(old, offset, bytes(length))[: len(old)]
        self._fallocate("punch a hole of", file_calls.PUNCH_HOLE, offset, length, contents)

    def write_mapped(self) -> None:
        """Write through a shared mapping. The kernel writes whole pages back, so the pages must
        first show the changes of other mounts."""
        offset, length = self._inner_extent()
        if length:
            start = offset - offset % mmap.PAGESIZE
            end = min(offset + length + mmap.PAGESIZE, len(self.file.contents))
            if self.file.writer != self._mount or self._mount not in self.file.informed:
                self._check_mapping(start, end - start)
                self.stat()
            data = self._rng.randbytes(length)
            descriptor = self._open("O_RDWR")
            what = f"write {self._range(offset, length)} through a mapping"
            contents = overwritten(self.file.contents, offset, data)
            change = self._change(what, contents, UNSUPPORTED, syncs=True, hole_end=offset)
            with suppress(OSError), change:
                file_calls.write_mapped(descriptor, data, self.file.base + offset, self._scratch)

    def read_mapped(self) -> None:
        """Read through a shared mapping."""
        offset, length = self._inner_extent()
        if length:
            self._check_mapping(offset, length)

    def _check_mapping(self, offset: int, length: int) -> None:
        """A page fault does not update the kernel's size. Without leases, only a call on the file
        updates its pages."""
        file = self.file
        descriptor = self._open("O_RDONLY")
        if self._is_coherent and self._worker.mount.mode != "strict":
            with self._operation("read 1 byte"):
                os.pread(descriptor, 1, 0)
        may_fail = self._mount not in file.informed
        step, found = self._read_mapping(offset, length, [errno.EIO] if may_fail else ())
        if step.error == errno.EIO:
            self.stat()
            first = step
            (step, found) = self._read_mapping(offset, length, ())
            self._worker.ledger.use(excused.OLD_SIZE, first.scope(file.name))
        if step.error not in UNSUPPORTED:
            self._compare(step, found, offset, length)

    def _read_mapping(
        self, offset: int, length: int, expected: Collection[int]
    ) -> tuple[WorkloadStep, bytes]:
        descriptor = self._open("O_RDONLY")
        found = b""
        what = f"read {self._range(offset, length)} through a mapping"
        with suppress(OSError), self._operation(what, [*UNSUPPORTED, *expected]) as step:
            found = file_calls.read_mapped(
                descriptor, length, self.file.base + offset, self._scratch
            )
        return step, found

    def read(self) -> None:
        """Read anywhere, also beyond the end."""
        self._read(self._rng.choice(("O_RDONLY", "O_RDONLY", "O_RDWR")), *self._extent())

    def verify(self) -> None:
        """Read the whole file."""
        self._read("O_RDONLY", 0, max(map(len, self.file.versions)) + 1)

    def stat(self) -> None:
        """Compare the size."""
        target = self._path if self._has_current_paths else self._open("O_RDONLY")
        with self._operation("stat") as step:
            size = os.stat(target).st_size
            step.result = f"{size} bytes"
        sizes = [self.file.base + len(version) for version in self._allowed()]
        self._judge(step, "" if min(sizes) <= size <= max(sizes) else f"{size}, not {sizes[-1]}")
        self.file.informed.add(self._mount)
        if size != sizes[-1]:
            self._excuse_loss(step)

    def change_attributes(self) -> None:
        """Change the permissions and times, which must not affect the contents."""
        with self._operation("chmod and utimens"):
            self._path.chmod(self._rng.choice((0o600, 0o644)))
            os.utime(self._path, (1, self._rng.randrange(10**9)))

    def sync(self) -> None:
        """Call fsync(2)."""
        descriptor = self._open("O_RDWR")
        with self._operation("fsync", syncs=True):
            os.fsync(descriptor)
        self.file.note_faults(self._worker.log)
        self.file.note_sync(self._mount)

    def check_gap(self) -> None:
        """If a fault has left the file shorter than one of its versions, write beyond them all.
        The gap must read as zeros."""
        file = self.file
        descriptor = self._open("O_RDWR")
        with self._operation("fsync, stat", syncs=True):
            os.fsync(descriptor)
            size = os.fstat(descriptor).st_size - file.base
            end = max(map(len, file.versions))
        if size < end:
            contents = overwritten(file.contents, end, b"x")
            what = f"write {self._range(end, 1)}, fsync"
            with self._change(what, contents, syncs=True, hole_end=end):
                file_calls.write_all(descriptor, b"x", file.base + end)
                os.fsync(descriptor)
            if any(self._read("O_RDWR", size, end - size)):
                self._judge(file.steps[-1], "data in a hole")

    def rewrite(self) -> None:
        """Overwrite every byte that the file can have, durably. The model is then exact."""
        data = self._rng.randbytes(max(1, *map(len, self.file.versions)))
        descriptor = self._open("O_RDWR")
        began_s = now_s()
        with self._change(f"write {self._range(0, len(data))}, fsync", data, syncs=True):
            file_calls.write_all(descriptor, data, self.file.base)
            os.fsync(descriptor)
        self.file.note_rewrite(self._mount, began_s)

    def close_some(self) -> None:
        """Close one descriptor, or all if the mode lets only then another mount use the file."""
        if not self._is_coherent:
            self.close()
        elif self._descriptors:
            self._close(self._rng.choice(sorted(self._descriptors)))

    def close(self) -> None:
        """Close all descriptors."""
        for kind in [*self._descriptors]:
            self._close(kind)

    def abandon(self) -> None:
        """Close all descriptors after a fault, whatever the result."""
        while self._descriptors:
            with suppress(OSError):
                os.close(self._descriptors.popitem()[1])
        self._release()

    def _open(self, kind: str) -> int:
        if kind not in self._descriptors:
            with self._operation(f"open with {kind}"):
                self._descriptors[kind] = os.open(self._path, FLAGS[kind])
            self.file.informed.add(self._mount)
            self.file.holder = "" if self._is_coherent else self._mount
        return self._descriptors[kind]

    def _close(self, kind: str) -> None:
        with self._operation(f"close the {kind} descriptor", reports=True):
            os.close(self._descriptors.pop(kind))
        if not self._descriptors:
            self._release()

    def _release(self) -> None:
        if self.file.holder == self._mount:
            self.file.holder = ""

    def _write(self, kind: str) -> None:
        (offset, length) = self._extent()
        descriptor = self._open(kind)
        data = self._rng.randbytes(length)
        contents = overwritten(self.file.contents, offset, data)
        what = f"write {self._range(offset, length)} with {kind}"
        with self._change(what, contents, syncs=kind == "O_DSYNC", hole_end=offset):
            file_calls.write_all(descriptor, data, self.file.base + offset)

    def _fallocate(self, verb: str, mode: int, offset: int, length: int, contents: bytes) -> None:
        descriptor = self._open("O_RDWR")
        what = f"{verb} {self._range(offset, length)}"
        hole_end = 0 if mode else offset + length
        with suppress(OSError), self._change(what, contents, UNSUPPORTED, hole_end=hole_end):
            fallocate(descriptor, mode, self.file.base + offset, length)

    def _inner_extent(self) -> tuple[int, int]:
        size = len(self.file.contents)
        if not size:
            return 0, 0
        offset = self._offset() % size
        return offset, min(self._length(), size - offset)

    def _read(self, kind: str, offset: int, length: int) -> bytes:
        descriptor = self._open(kind)
        with self._operation(f"read {self._range(offset, length)} with {kind}") as step:
            found = file_calls.read_all(descriptor, length, self.file.base + offset)
        self._compare(step, found, offset, length)
        return found

    def _compare(self, step: WorkloadStep, found: bytes, offset: int, length: int) -> None:
        step.result = f"{len(found)} bytes"
        versions = self._allowed()
        self._judge(step, contradiction(versions, found, offset, length, self.file.base))
        if found != self.file.contents[offset : offset + length]:
            self._excuse_loss(step)

    def _excuse_loss(self, read: WorkloadStep) -> None:
        exposure = Exposure(self._worker.log.faults())
        retained = {
            exposure.is_retained(change, read) for change in self.file.at_risk(self._mounts)
        }
        is_refused = any(step.error == errno.ENOSPC for step in self.file.steps)
        if retained == {True} and not is_refused:
            self._judge(read, "a version without changes that were accepted on full disks")
        causes = [
            fault
            for change in self.file.at_risk(self._mounts)
            for fault in self._worker.log.since(change.began_s - RECOVERY_S)
            if fault.restarts or fault.isolates or fault.loses_power or fault.fills_disk
        ]
        detail = f"{read.what} on {self._mount} returned an earlier version"
        violation = ViolationError(READS, detail, self.file.steps, [self.file.name])
        mounts = [change.mount.name for change in self.file.at_risk(self._mounts)]

        # A ``coda`` mount shares no files during faults, and shows its own late changes.
        least = Harm.LOSS if self._worker.mount.mode == "coda" else Harm.DELAY

        def explains(fault: Fault) -> bool:
            is_harmed = any(fault.harms(mount, least, self.file.name) for mount in mounts)
            return is_harmed or not fault.isolates

        self._worker.presume(causes, explains, violation)
        self._worker.ledger.use(excused.LOST_CHANGE, read.scope(self.file.name))

    def _allowed(self) -> list[bytes]:
        self.file.note_faults(self._worker.log)
        return self.file.allowed()

    def _judge(self, step: WorkloadStep, wrong: str) -> None:
        self.reads += 1
        if wrong:
            step.result = wrong
            detail = f"{step.what} on {self._mount} returned {wrong}"
            raise ViolationError(READS, detail, self.file.steps, [self.file.name])

    @contextmanager
    def _operation(
        self,
        what: str,
        expected: Collection[int] = (),
        *,
        reports: bool = False,
        syncs: bool = False,
    ) -> Iterator[WorkloadStep]:
        what = f"{self.file.name}: {what}"
        since_s = 0 if syncs else inf
        with self._worker.operation(
            what, expected, file=self.file.name, reports=reports, syncs_since_s=since_s
        ) as step:
            self.file.steps.append(step)
            yield step

    @contextmanager
    def _change(
        self,
        what: str,
        contents: bytes,
        expected: Collection[int] = (),
        *,
        syncs: bool = False,
        hole_end: int = 0,
    ) -> Iterator[None]:
        """``hole_end``: the size up to which the call extends a shorter file with zeros."""
        self.file.change(self._mount, contents)
        try:
            with self._operation(what, expected, reports=True, syncs=syncs):
                yield
        except OSError:
            self.file.retract()
            hole_end = 0
            raise
        finally:
            if hole_end:
                self.file.note_faults(self._worker.log)
                self.file.note_hole(hole_end)

    def _range(self, offset: int, length: int) -> str:
        return f"{length} bytes at {self.file.base + offset}"

    def _length(self) -> int:
        return self._rng.randint(1, self._rng.choice(LENGTHS))

    def _offset(self) -> int:
        """An offset at a boundary, near the end of the file, or anywhere in it."""
        rng = self._rng
        size = len(self.file.contents)
        offset = rng.choice(
            (
                rng.choice(BOUNDARIES[: rng.randint(1, len(BOUNDARIES))]) + rng.randint(-1, 1),
                size + rng.choice((-1, 0, 1)) * self._length(),
                rng.randint(0, size),
            )
        )
        return min(max(offset, 0), SIZE_MAX_BYTES - max(LENGTHS))

    def _extent(self) -> tuple[int, int]:
        return self._offset(), self._length()


OPERATIONS: dict[Callable[[FileAccess], None], int] = {
    FileAccess.write: 20,
    FileAccess.write_locked: 2,
    FileAccess.write_mapped: 4,
    FileAccess.append: 7,
    FileAccess.truncate: 8,
    FileAccess.allocate: 2,
    FileAccess.punch: 3,
    FileAccess.read: 22,
    FileAccess.read_mapped: 4,
    FileAccess.verify: 6,
    FileAccess.stat: 4,
    FileAccess.change_attributes: 1,
    FileAccess.sync: 7,
    FileAccess.close_some: 10,
}
"""The relative frequency of each operation."""
