"""Containers: files on the local disk, each with the data of one version of one file.

    c/INODE.VERSION.SIZE.CHECKSUM.NUMBER   complete; the servers have it at that data version, or
                                           it is local-only (``LOCAL_VERSIONS``)
    c/kept.INODE.VERSION.NUMBER            changed since that version, and synced by an fsync(2)
    c/open.INODE.VERSION.NUMBER            changed offline since that version; possibly not synced
    c/new.NUMBER                           being fetched or changed; discarded at a restart
    c/new.seal.NUMBER.SIZE.CHECKSUM        empty: the seal of a changed container (`seals.py`)
    c/new.sum.NUMBER...                    empty: its running seal

The name holds all metadata, and changes atomically (numbers are hexadecimal). A container is
sparse: ``data`` lists the ranges that are not holes. A container that is changed in place keeps its
name, whose checksum is then wrong. So the checksum of a container from an earlier mount is verified
before its first use (`checksums.py`).
"""

from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Protocol

import msgspec
import trio

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import CONTAINER_PIECE_BYTES, MIB
from ...fs.ports.disk import File
from ...fs.quick_lock import QuickLock
from ..cache.intervals import END_OF_FILE_MAX, IntervalSet, Range
from ..cache_format import CopyId
from ..servers.future import settled
from ..servers.maybe_awaitable import MaybeAwaitable
from ..takeover_record import ContainerRecord
from ..vfs.interface import BackingFile
from .checked_file import CONFIRMED, CheckedFile
from .checksums import CHECKSUM_END, SPARSE, PieceSums, Seal, aligned, checksum_of, is_zeros, pieces
from .descriptors import Descriptors
from .running_sums import RunningSeal, RunningSum

FILLED_MAX_BYTES = MIB
"""Holes of up to this many bytes in total are not worth a sparse checksum."""


class Space(Protocol):
    """The operations that a container needs from its store."""

    descriptors: Descriptors
    has_running_sums: bool
    """Whether a restart retains the writes that follow a sync."""

    def account(self, new_bytes: int) -> None:
        """Account for ``new_bytes`` more in use; fewer, if negative."""
        ...

    def on_disk_full(self, new_bytes: int) -> None:
        """Evict expendable files, because the disk lacks space for ``new_bytes``."""
        ...

    def admit(self, container: Container, start: int, new_bytes: int) -> None:
        """Prepare for a change by an application from this offset on, or raise NO_SPACE."""
        ...

    def unseal(self, container: Container) -> None:
        """Remove the seal of a container."""
        ...

    def set_running_seal(self, container: Container, seal: RunningSeal) -> None:
        """Replace the running seal of a container."""
        ...

    def mark_dirty(self, container: Container) -> None:
        """Record that the container has become dirty."""
        ...


class Container:
    """One container. Only async methods block."""

    __slots__ = (
        "_space",
        "_watchers",
        "changed",
        "checksum",
        "data",
        "file",
        "has_own_node",
        "inode",
        "is_append",
        "is_rewrite",
        "kept",
        "mtime_ns",
        "on_deleted",
        "openings",
        "path",
        "piece_sums",
        "prefix",
        "running",
        "running_seal",
        "seal",
        "size",
        "verified",
        "version",
        "version_size",
        "write_lock",
        "written_ns",
    )

    def __init__(self, space: Space, inode: int, version: int, size: int, path: str) -> None:
        self._space = space
        self.inode = inode
        self.version = version
        """The data version of the contents, or their base version if changed; 0: none."""
        self.version_size = size
        """The size of the file at that version."""
        self.size = size
        self.path = path
        self.checksum = 0
        self.file = CheckedFile(space.descriptors, path)
        self.data = IntervalSet()
        self.openings = 0
        self.changed = False
        """The container has unpublished changes."""
        self.is_append = False
        """All of those changes are writes with O_APPEND."""
        self.is_rewrite = False
        """An O_TRUNC has discarded data, and neither the journal nor an fsync(2) knows of it."""
        self.prefix: CopyId | None = None
        """The copy with which the file begins, if its name has stopped saying so."""
        self.mtime_ns: int | None = None
        """The time of the last change, as far as it is known."""
        self.written_ns: int | None = None
        """Like ``mtime_ns``, but never from utimensat(2)."""
        self.kept = False
        """The container has a name under which it survives a restart, with its changes."""
        self.seal: Seal | None = None
        """Only if it is ``kept``."""
        self.piece_sums: PieceSums | None = None
        self.running: RunningSum | None = None
        """Any change that it cannot follow ends it."""
        self.running_seal: RunningSeal | None = None
        """It is stored while the container is ``kept``. An outdated one just fails to match."""
        self.verified = True
        self.has_own_node = False
        self.on_deleted: Callable[[BackingFile], None] | None = None
        self.write_lock = QuickLock()
        """Held by a task that needs the data to stay unchanged."""
        self._watchers: tuple[Callable[[int, int], None], ...] = ()

    def __repr__(self) -> str:
        return f"Container({self.path}, {'changed' if self.changed else self.version})"

    @property
    def is_whole(self) -> bool:
        """Whether the container has no holes."""
        return self.data.bytes == self.size

    def watch(self, watcher: Callable[[int, int], None]) -> None:
        """Call ``watcher`` with the start and end of each range that is about to change."""
        self._watchers += (watcher,)

    def unwatch(self, watcher: Callable[[int, int], None]) -> None:
        """Remove a watcher."""
        self._watchers = tuple(other for other in self._watchers if other != watcher)

    def _before_change(self, start: int, end: int) -> None:
        self.running = None
        if self.seal is not None and start < self.seal.size:
            self._space.unseal(self)
        for watcher in self._watchers:
            watcher(start, end)

    def read(self, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        """Read data, less at the end of the file; synchronously if it is in the page cache."""
        length = min(length, self.size - offset)
        if length <= 0:
            return b""
        found = self.file.read_nowait(offset, length)
        return self.file.read(offset, length) if found is None else found

    def content(self) -> Buffer | None:
        """All data, if it can be read without waiting and without an error."""
        return self.file.read_nowait(0, self.size) if self.size or self.file.damage else b""

    def put(self, offset: int, buffers: list[Buffer]) -> None:
        """Store existing data of the file, without marking the container as changed."""
        end = offset + sum(map(len, buffers))
        file = self.file
        self._before_change(offset, end)
        try:
            file.write(offset, buffers)
        except TideError as error:
            if error.code is not Code.NO_SPACE:
                raise
            self._space.on_disk_full(end - offset)
            file.write(offset, buffers)
        self._space.account(self.data.add(offset, end))
        self.size = max(self.size, end)

    def write(self, offset: int, data: Buffer, now_ns: int, *, append: bool = False) -> None:
        """Write on behalf of an application. May raise NO_SPACE."""
        self._space.admit(self, offset, len(data))
        running = self.running
        if running is not None and running.follows(offset, offset + len(data)):
            report = partial(running.write, offset, data)
            self._follow(running, report, partial(self.put, offset, [data]))
        else:
            self.put(offset, [data])
        self._change(now_ns, append=append)

    def truncate(self, size: int, now_ns: int) -> None:
        """Change the size on behalf of an application."""
        self._space.admit(self, size, 0)
        is_emptied = not size and self.kept and self._space.has_running_sums
        running = RunningSum() if is_emptied else self.running
        if running is not None and running.follows(size, size):
            self._follow(running, partial(running.truncate, size), partial(self.resize, size))
        else:
            self.resize(size)
        self._change(now_ns)

    def _follow(
        self, running: RunningSum, report: Callable[[], None], change: Callable[[], None]
    ) -> None:
        """Make a change so that the running seal matches the file if the process dies before or
        after it."""
        before = running.seal()
        report()
        after = running.seal()
        self.running = None
        self._space.set_running_seal(self, RunningSeal(*before[:-2], *after[-2:]))
        try:
            change()
        except TideError:
            self._space.set_running_seal(self, before)
            raise
        self._space.set_running_seal(self, after)
        self.running = running

    def fill(self) -> None:
        """Count the holes as data (zeros), if they are small."""
        if self.size - self.data.bytes <= FILLED_MAX_BYTES:
            self._space.account(self.data.add(0, self.size))

    def is_named_by(self, checksum: int) -> bool:
        """Whether a name with this checksum describes the container after a restart. A dense
        checksum implies that there are no holes."""
        return self.is_whole or checksum >= SPARSE

    def find_data(self, *, is_changed: bool = False) -> None:
        """Set ``data`` of a container that an earlier mount has left, without space accounting."""
        data = IntervalSet([(0, self.size)])
        if self.size > FILLED_MAX_BYTES and (is_changed or self.checksum >= SPARSE):
            # If the holes cannot be queried, treat all as data: reading reports the error.
            with suppress(TideError), closing(self.open_again()) as file:
                found = IntervalSet(file.data_ranges())
                found.remove(self.size, END_OF_FILE_MAX)
                if self.size - found.bytes > FILLED_MAX_BYTES:
                    data = found
        self.data = data

    def take_file(self) -> None:
        """Reload the size and data ranges of a file that an earlier mount changed in place."""
        before = self.data.bytes
        self.file.expected = None
        self.file.is_replaceable = False
        self.file.watch()
        self.size = self.file_bytes()
        self.find_data(is_changed=True)
        self._space.account(self.data.bytes - before)

    def seek(self, offset: int, for_data: bool) -> int:
        """The offset of the next data, or of the next hole; NO_SUCH_POSITION."""
        ranges = self.data.within if for_data else self.data.gaps
        found = ranges(offset, self.size)
        if found:
            return found[0][0]
        if offset >= self.size or for_data:
            raise TideError(Code.NO_SUCH_POSITION, f"inode {self.inode}, at {offset}")
        return self.size

    def resize(self, size: int) -> None:
        """Set the size. New bytes are zeros."""
        if size == self.size:
            return
        self.running = None
        if size < self.size:
            self._before_change(size, self.size)
            self._space.account(-self.data.remove(size, END_OF_FILE_MAX))
        self.file.truncate(size)
        self.size = size

    def zero(self, start: int, end: int, now_ns: int) -> None:
        """Punch a hole on behalf of an application."""
        self._space.admit(self, start, 0)
        running = self.running
        if running is not None and running.follows(start, end):
            report = partial(running.zero, start, end)
            self._follow(running, report, partial(self._zero, start, end))
        else:
            self._zero(start, end)
        self._change(now_ns)

    def _zero(self, start: int, end: int) -> None:
        self._before_change(start, end)
        for begin, stop in pieces(self.data.within(start, end)):
            self.file.write(begin, [bytes(stop - begin)])
        self._space.account(-self.data.remove(start, end))

    def _change(self, now_ns: int, *, append: bool = False) -> None:
        self.is_append = append and (self.is_append or not self.changed)
        self.mtime_ns = self.written_ns = now_ns
        if not self.changed:
            self.changed = True
            self._space.mark_dirty(self)

    def merged(self, attributes: Attributes) -> Attributes:
        """The attributes that the file will have when the container is published."""
        if not self.changed:
            return attributes
        has_write = attributes.data_version > self.version or attributes.ctime_ns == self.written_ns
        has_arrived = self.write_lock.locked() and has_write  # appends are buffered in the file
        ctime_ns = attributes.ctime_ns if has_arrived else attributes.ctime_ns + 1
        mtime_ns = attributes.mtime_ns if self.mtime_ns is None else self.mtime_ns
        return msgspec.structs.replace(
            attributes,
            size=self.size,
            stored_bytes=self.data.bytes,
            mtime_ns=mtime_ns,
            ctime_ns=max(ctime_ns, self.written_ns or 0),
        )

    def as_opened(self, attributes: Attributes) -> Attributes:
        """The servers' attributes, with the size and mtime of this container."""
        mtime_ns = attributes.mtime_ns if self.mtime_ns is None else self.mtime_ns
        return msgspec.structs.replace(attributes, size=self.size, mtime_ns=mtime_ns)

    def export(self) -> ContainerRecord:
        """The state of the container, for a successor."""
        return ContainerRecord(
            self.path,
            self.inode,
            self.version,
            self.version_size,
            self.size,
            f"{self.checksum:x}",
            list(self.data),
            self.mtime_ns,
            self.changed,
            self.kept,
            self.verified,
            self.written_ns,
            self.file.state,
            self.file.expected is not None,
            self.seal and (self.seal.size, f"{self.seal.checksum:x}"),
        )

    def open_again(self) -> File:
        """Another descriptor, which the caller closes. What it reads is unchecked."""
        return self._space.descriptors.open_path(self.path)

    def descriptor(self) -> int | None:
        """A descriptor through which the kernel may read. None until the data is synced, because
        nothing checks those reads."""
        if self.file.state != CONFIRMED:
            self._space.descriptors.sync_soon(self.file)
            return None
        with suppress(TideError), self.file.held() as file:  # the first read reports the error
            return file.fileno()
        return None

    def file_bytes(self) -> int:
        """The size of the file on the disk."""
        return self.file.size()

    async def sync(self) -> None:
        """Return when everything is on stable storage."""
        await self.file.sync()

    def close(self) -> None:
        """Close the file of a container that was only inspected."""
        self.file.close()


def inherited_container(space: Space, record: ContainerRecord) -> Container:
    """The container of a predecessor. It does not count as open."""
    container = Container(space, record.inode, record.version, record.size, record.path)
    container.version_size, container.checksum = record.version_size, int(record.checksum, 16)
    container.data = IntervalSet(record.data)
    container.mtime_ns = record.mtime_ns
    container.changed = record.changed
    container.kept = record.kept
    container.verified = record.verified
    container.written_ns = record.written_ns
    container.seal = record.seal and Seal(record.seal[0], int(record.seal[1], 16))
    return container


async def checksum_read(container: Container, *, sparse: bool | None = None) -> int:
    """Compute the checksum from the disk; raises DEVICE_ERROR if the file has the wrong size. By
    default the checksum is sparse if the container is large, and has holes or already has a sparse
    checksum."""
    excess = container.file_bytes() - container.size
    if excess:
        raise TideError(Code.DEVICE_ERROR, f"{container.path} is {excess} bytes too long")
    if sparse is None:
        has_holes = not container.is_whole or container.checksum >= SPARSE
        sparse = has_holes and container.size > FILLED_MAX_BYTES
    ranges = aligned(container.data, container.size) if sparse else [(0, container.size)]
    return await sum_of(container, ranges, sparse=sparse) | (SPARSE if sparse else 0)


async def sum_of(container: Container, ranges: Iterable[Range], *, sparse: bool) -> int:
    """The contribution to the checksum of ranges that start at piece boundaries."""
    total = 0
    for first, last in ranges:
        for start in range(first, last, CONTAINER_PIECE_BYTES):  # there may be millions
            piece = await exactly(container, start, min(start + CONTAINER_PIECE_BYTES, last))
            if not (sparse and is_zeros(piece)):
                total += checksum_of(start, [piece])
    return total % CHECKSUM_END


async def copy_into(source: Container, target: Container, size: int | None = None) -> None:
    """Copy the data and holes of a container, or of its first ``size`` bytes, into an empty one."""
    size = source.size if size is None else size
    for start, end in pieces(source.data.within(0, size)):
        target.put(start, [await exactly(source, start, end)])
    target.resize(size)


async def exactly(container: Container, start: int, end: int) -> Buffer:
    """Read exactly this range; raises DEVICE_ERROR if it is short. Yields to other tasks between
    the pieces of a large file."""
    if start:
        await trio.lowlevel.checkpoint()
    piece: Buffer = await settled(container.read(start, end - start))
    if len(piece) < end - start:
        raise TideError(Code.DEVICE_ERROR, f"{container.path} is too short")
    return piece
