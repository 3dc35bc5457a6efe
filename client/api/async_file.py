"""An open file for trio programs: binary, and without a buffer besides the client's cache."""

import errno
import io
import logging
import operator
import os
from collections.abc import AsyncIterator, Awaitable, Buffer, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial

import trio

from ...fs import codec
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import (
    API_REQUEST_MAX_BYTES,
    API_STREAM_MIN_BYTES,
    FILE_MAX_BYTES,
    INLINE_MAX_BYTES,
)
from ..salvage.changes import LostChange
from ..servers.future import settled
from ..vfs.files import KEEP_SIZE, PUNCH_HOLE
from ..vfs.interface import NewAttributes
from ..vfs.vfs import Vfs
from .clusters import ConnectedCluster
from .errors import os_error, os_errors
from .fence import renew_session
from .permissions import is_superuser
from .pieces import view_of
from .results import Stat
from .tree import ConnectedTree

log = logging.getLogger(__name__)

PROCESS = 1
"""The owner of all writes. Locks have other owners, so closing a file releases no other lock."""


def checked_offset(offset: int, name: str) -> int:
    """An offset or a size that a system call would accept."""
    if operator.index(offset) < 0:
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), name)
    return operator.index(offset)


def seek_target(offset: int, whence: int, position: int, size: int, name: str) -> int:
    """The position after a seek."""
    if whence not in (os.SEEK_SET, os.SEEK_CUR, os.SEEK_END):
        raise ValueError(f"invalid whence ({whence}, should be 0, 1 or 2)")
    return checked_offset((0, position, size)[whence] + operator.index(offset), name)


class AsyncFile(trio.abc.AsyncResource):
    """An open file. Tasks that share it should use the methods that take an offset.

    A coherent file sees what a mount in mode ``strict`` sees, but holds no lease for which others
    could wait. Each read first requests the attributes, which recalls the buffered writes of mounts
    and drops outdated data. Each write is committed before it returns.
    """

    _is_atomic = False

    def __init__(
        self,
        tree: ConnectedTree,
        cluster: ConnectedCluster,
        vfs: Vfs,
        handle: int,
        flags: int,
        name: str,
        *,
        is_coherent: bool = False,
    ) -> None:
        self.name = name
        self._is_coherent = is_coherent
        self._window_bytes = 0
        """For a buffered reader: how much of the read-ahead counts as a part of its buffer."""
        self._window = range(0)
        """The rest of that part, from the end of the last read."""
        self.closed = False
        self.is_readable = flags & os.O_ACCMODE != os.O_WRONLY
        self.is_writable = flags & os.O_ACCMODE != os.O_RDONLY
        self._tree = tree
        self._cluster = cluster
        self._vfs = vfs
        self._handle = handle
        self._fence = tree.clients.fence
        opened = self._opened = vfs.core.open_files.handles.get(handle)
        self._file = opened.file
        self._inode = opened.file.inode
        if vfs is cluster.vfs:  # a large file would only displace other data
            opened.stream.bypass_min_bytes = API_STREAM_MIN_BYTES
        self._appends = bool(flags & os.O_APPEND)
        self._position = self._file.size if self._appends else 0
        self._has_ended = trio.Event()
        self._failure: TideError | None = None
        self._last_writes: list[tuple[int, bytes]] = []
        """What a ``RawFile`` has accepted where no call could wait, each with its offset."""
        cluster.resources[self] = None
        if self.is_writable:
            self._fence.bind(self, entirely=True)

    def __repr__(self) -> str:
        return f"<tidefs.{type(self).__name__} {self.name!r}>"

    def _check(self, *, reads: bool = False, writes: bool = False) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")
        if (reads and not self.is_readable) or (writes and not self.is_writable):
            raise io.UnsupportedOperation(f"File not open for {'reading' if reads else 'writing'}")

    def _storing(self) -> AbstractContextManager[None]:
        """Convert the errors of a call that stores data."""
        return os_errors(self.name)

    @asynccontextmanager
    async def _changing(self) -> AsyncIterator[None]:
        self._check(writes=True)
        with self._storing():
            async with self._cluster.changing(self._inode), self._fence.changing(self):
                await self._renew_session()
                self._check()
                self._fence.bind(self, entirely=self._is_atomic)
                yield

    async def _renew_session(self) -> None:
        core = self._vfs.core
        if (self._appends or core.mode.write_through) and core.locks.in_doubt():
            await renew_session(self._vfs)  # these writes would fail with an expired one

    # --- at an offset

    async def _read(
        self, offset: int, size: int, take: Callable[[int, codec.Buffer], object]
    ) -> int:
        """Pass each piece to ``take``, with its distance from ``offset``. A piece may be a view of
        the cache, which is valid only during that call."""
        offset = checked_offset(offset, self.name)
        done = 0
        self._check(reads=True)
        with os_errors(self.name):
            if self._is_coherent:
                await self._revalidate(offset, size)
            while done < size:
                await trio.lowlevel.checkpoint()  # lets the read-ahead proceed
                self._check()
                at = offset + done
                wanted = min(size - done, API_REQUEST_MAX_BYTES)
                reading = self._vfs.read(self._handle, at, wanted)
                piece = await reading if isinstance(reading, Awaitable) else reading
                size = size if len(piece) == wanted else 0
                take(done, piece)
                done += len(piece)
        return done

    async def _revalidate(self, offset: int, size: int) -> None:
        end = self._window.stop
        if offset != self._window.start or offset + size > end:
            await settled(self._vfs.getattr(self._inode, self._handle))
            end = min(offset + self._window_bytes, self._file.size)
        self._window = range(offset + size, end)

    async def read_at(self, offset: int, size: int = -1) -> bytes:
        """Read ``size`` bytes, or fewer at the end of the file; with -1, all up to the end."""
        found = io.BytesIO()
        await self._read(
            offset, FILE_MAX_BYTES if size < 0 else size, lambda _, piece: found.write(piece)
        )
        return found.getvalue()

    async def readinto_at(self, offset: int, buffer: Buffer) -> int:
        """Fill a buffer, unless the file ends first. Returns the number of bytes read."""
        with memoryview(buffer) as whole, whole.cast("B") as view:

            def take(at: int, piece: codec.Buffer) -> None:
                view[at : at + len(piece)] = piece

            return await self._read(offset, len(view), take)

    async def write_at(self, offset: int, data: Buffer) -> int:
        """Write all of ``data``; in append mode, at the end of the file. Returns the offset after
        the last byte."""
        offset = checked_offset(offset, self.name)
        view = view_of(data).cast("B")
        async with self._changing():
            await self._write(offset, view)
            # A pause ends the append lock.
            if self._is_coherent or (self._appends and self._vfs.core.backend.buffers):
                await settled(self._vfs.flush(self._handle, PROCESS))
        return self._file.size if self._appends else offset + len(view)

    async def _write(self, offset: int, view: memoryview) -> None:
        write = partial(
            self._vfs.write, kill_privileges=not is_superuser(self._cluster.ids), owner=PROCESS
        )
        for at in range(0, len(view), API_REQUEST_MAX_BYTES):
            if at:
                await trio.lowlevel.checkpoint()  # lets the write-behind proceed
            await settled(write(self._handle, offset + at, view[at : at + API_REQUEST_MAX_BYTES]))

    # --- at the position

    async def read(self, size: int = -1) -> bytes:
        """Read ``size`` bytes, or fewer at the end of the file; with -1, all up to the end."""
        data = await self.read_at(self._position, size)
        self._position += len(data)
        return data

    async def write(self, data: Buffer) -> int:
        """Write all of ``data``, and return its length."""
        self._position = await self.write_at(self._position, data)
        return view_of(data).nbytes

    async def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Change the position, and return it."""
        self._check()
        if whence in (os.SEEK_DATA, os.SEEK_HOLE):
            with os_errors(self.name):
                seeking = self._vfs.lseek(self._handle, checked_offset(offset, self.name), whence)
                offset = await settled(seeking)
                whence = os.SEEK_SET
        size = (await self.stat()).st_size if whence == os.SEEK_END else 0
        self._position = seek_target(offset, whence, self._position, size, self.name)
        return self._position

    def tell(self) -> int:
        """The position."""
        return self._position

    # --- the whole file

    async def stat(self) -> Stat:
        """The current attributes, also after the file was renamed or removed."""
        self._check()
        with os_errors(self.name):
            known = await settled(self._vfs.getattr(self._inode, self._handle))
        return self._cluster.stat_of(known.attributes)

    async def truncate(self, size: int | None = None) -> int:
        """Cut or extend the file to ``size``, by default to the position. Returns the size."""
        size = self._position if size is None else checked_offset(size, self.name)
        new = NewAttributes(size=size, kill_privileges=not is_superuser(self._cluster.ids))
        async with self._changing():
            await settled(self._vfs.setattr(self._inode, new, self._handle))
        return size

    async def flush(self) -> None:
        """Commit all written data, so that it outlasts this process."""
        self._check()
        with self._storing():
            async with self._cluster.changing(self._inode):
                self._check()
                await settled(self._vfs.flush(self._handle, PROCESS))
            await self._finish_appending()

    async def fsync(self) -> None:
        """Put all written data on stable storage on every replica."""
        self._check()
        with self._storing():
            await settled(self._vfs.fsync(self._handle, False))

    async def aclose(self) -> None:
        """Commit all written data, so that every later open sees it, and close the file. If the
        call is cancelled, that continues in the background."""
        self._start_closing()
        await self._has_ended.wait()
        failure = self._failure
        self._failure = None
        if failure is not None:
            del self._cluster.resources[self]
            raise os_error(failure, self.name)

    def _start_closing(self, writes: list[tuple[int, bytes]] | None = None) -> None:
        """Close in the background, after these last ``writes``, which leave their list."""
        if not self.closed:
            self.closed = True
            self._tree.nursery.start_soon(self._close, writes or [])

    async def _close(self, writes: list[tuple[int, bytes]]) -> None:
        """A failure is reported at once, since the release would wait for the servers again. A lack
        of space is reported after the release, which drops the refused data from the file's size.
        The file remains among the resources until a caller has received the failure."""
        try:
            try:
                await self._fence.before_close(self)
                await self._flush(writes)
            except TideError as error:
                self._failure = error
                self._save_last_writes(error)
                if error.code not in (Code.OVER_QUOTA, Code.NO_SPACE):
                    self._has_ended.set()
            else:
                del self._cluster.resources[self]
            await settled(self._vfs.release(self._handle))
        except TideError as error:
            log.warning("%s: %s", self.name, error)
        finally:
            self._fence.closed(self)
            self._has_ended.set()

    async def _flush(self, writes: list[tuple[int, bytes]]) -> None:
        async with self._cluster.changing(self._inode):
            while writes:
                offset, data = writes[0]
                async with self._fence.changing(self):
                    await self._renew_session()
                    self._fence.bind(self, entirely=True)
                    await self._write(offset, memoryview(data))
                del writes[:1]
            await settled(self._vfs.flush(self._handle, PROCESS))
        await self._finish_appending()

    def _save_last_writes(self, cause: TideError) -> dict[bytes, int]:
        """Give up the ``_last_writes``. Returns their number of bytes, by the path of the file."""
        pieces = self._last_writes[:]
        self._last_writes.clear()
        if not pieces or self._is_atomic:
            return {}
        core = self._vfs.core
        size = max(self._file.size, *(offset + len(data) for offset, data in pieces))
        core.salvage.add(LostChange(self._inode, "write", cause, pieces, size))
        (path,) = self._cluster.vfs.core.metadata.names.paths([self._inode], ROOT)
        return {path: sum(len(data) for _, data in pieces)}

    async def _finish_appending(self) -> None:
        if self._appends:  # a process that stops now must not hold the append lock
            await self._vfs.core.locks.appender.finish(self._file)

    async def _seek(self, offset: int, whence: int) -> int | None:
        """SEEK_DATA or SEEK_HOLE; None if no data follows."""
        try:
            return await settled(self._vfs.lseek(self._handle, offset, whence))
        except TideError as error:
            if error.code is not Code.NO_SUCH_POSITION:
                raise
            return None


async def open_inode(
    tree: ConnectedTree, inode: int, flags: int = os.O_RDONLY, name: str = ""
) -> AsyncFile:
    """Open a file of the home by its number, without a check of permissions. Raises TideError."""
    opened = await settled(tree.vfs.open(inode, flags))
    return AsyncFile(tree, tree.clusters.home, tree.vfs, opened.handle, flags, name)


async def punch_hole(file: AsyncFile, start: int, end: int) -> None:
    """Zero a range without changing the size. Whole chunks are freed."""
    async with file._changing():
        await settled(file._vfs.fallocate(file._handle, PUNCH_HOLE | KEEP_SIZE, start, end - start))


async def copy_contents(source: AsyncFile, target: AsyncFile) -> None:
    """Copy a whole file into an empty one. The chunkservers clone what they can, and holes remain
    holes. Raises TideError or OSError."""
    size = source._file.size
    offset = 0
    written = 0
    try:
        while source._vfs is target._vfs and offset < size > INLINE_MAX_BYTES:
            ends = source._handle, offset, target._handle, offset
            if not (count := await settled(target._vfs.copy_file_range(*ends, size - offset))):
                break
            written = offset = offset + count
    except TideError as error:
        if error.code is not Code.NOT_SUPPORTED:
            raise
    data_end = min(size, offset + API_REQUEST_MAX_BYTES)  # a small file needs no search for holes
    while offset < size:
        if offset >= data_end:
            if (start := await source._seek(offset, os.SEEK_DATA)) is None:
                break
            offset, data_end = start, await source._seek(start, os.SEEK_HOLE) or size
        if not (piece := await source.read_at(offset, API_REQUEST_MAX_BYTES)):
            size = offset  # another client has truncated the source
            break
        if piece != bytes(len(piece)):  # the metaserver knows no holes within a chunk
            written = await target.write_at(offset, piece.rstrip(b"\0"))
        offset += len(piece)
    if written < size:
        await target.truncate(size)
