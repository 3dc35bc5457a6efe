"""The blocking forms of open files, locks, directory scans and watches."""

import errno
import io
import operator
import os
import threading
from collections import deque
from collections.abc import Awaitable, Buffer, Callable
from types import TracebackType
from typing import IO, Any, Self, cast

from ...fs.limits import API_READ_BUFFER_BYTES, API_READ_WINDOW_BYTES, API_WRITE_BUFFER_BYTES
from .async_file import AsyncFile, seek_target
from .connection import BlockingConnection
from .errors import is_error
from .listings import Scan
from .locks import AsyncLock
from .pieces import view_of
from .results import DirEntry, Stat
from .staging import AsyncStagedFile
from .watching import AsyncWatch, Event


class Lock:
    """A lock that is held until ``release``, the end of ``with``, or the end of the connection,
    or until nothing refers to it. Every later lock has a higher fencing ``token``."""

    def __init__(self, connection: BlockingConnection, lock: AsyncLock) -> None:
        self.path = lock.path
        self.token = lock.token
        self._connection = connection
        self._lock = lock
        connection.resources.add(lock)

    def __repr__(self) -> str:
        return f"<tidefs.Lock {self.path!r} token={self.token}>"

    def check(self) -> None:
        """Ask the leader whether the lock is still held. Raises OSError (EIO) if it was lost."""
        self._connection.loop.run(self._lock.check)

    def release(self) -> None:
        """Release the lock. Raises OSError (EIO) if it was lost. In a child process, this leaves
        the lock to the parent."""
        if self._connection.is_usable:
            self._connection.loop.run(self._lock.aclose)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Entries:
    """An iterator over a directory. Like that of ``os.scandir`` it is a context manager, but it
    needs no closing."""

    def __init__(self, connection: BlockingConnection, scan: Scan) -> None:
        self._connection = connection
        self._scan = scan
        self._page: deque[DirEntry] = deque()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> DirEntry:
        if not self._page:
            self._page += self._connection.loop.run(self._scan.next_page)
        if not self._page:
            raise StopIteration
        return self._page.popleft()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class Watch:
    """An iterator over the changes in a directory, for one thread at a time. It needs no closing,
    and fetches events only while they are consumed."""

    def __init__(self, connection: BlockingConnection, watch: AsyncWatch) -> None:
        self.path = watch.path
        self._connection = connection
        self._watch = watch
        self._page: deque[Event] = deque()
        self._cursor = watch.cursor

    @property
    def cursor(self) -> str:
        """The position after all delivered events."""
        return self._cursor

    def read(self, timeout: float | None = None) -> list[Event]:
        """Wait for at least one event, and return those that are available. Returns no events after
        ``timeout`` seconds; 0 asks the leader once."""
        if not self._page:
            self._connection.loop.run(self._fill, timeout)
        events = list(self._page)
        self._page.clear()
        self._cursor = self._watch.cursor
        return events

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if not self._page:
            self._connection.loop.run(self._fill, None)
        event = self._page.popleft()
        self._cursor = event.cursor if self._page else self._watch.cursor
        return event

    async def _fill(self, timeout: float | None) -> None:
        """Store the events in the loop, so that Ctrl-C in the caller loses none."""
        self._page += await self._watch.read(timeout)


LINE_BUFFERED = 1


class RawFile(io.RawIOBase):
    """An unbuffered file. Its position advances only when a call returns, so a write that Ctrl-C
    has interrupted can be repeated."""

    def __init__(self, connection: BlockingConnection, file: AsyncFile, mode: str) -> None:
        self.name = file.name
        self.mode = mode
        self._connection = connection
        self._loop = connection.loop
        self._file = file
        self._position = file.tell()
        self._needs_flush = False
        self._last_writes = file._last_writes
        self._closer: int | None = None
        """The thread that has called ``hold``."""

    def __repr__(self) -> str:
        return f"<tidefs.RawFile name={self.name!r} mode={self.mode!r}>"

    def _opened(self) -> AsyncFile:
        if self.closed:
            origin = " that the parent process has opened" if self._loop.is_inherited else ""
            raise ValueError(f"I/O operation on closed file{origin}")
        return self._file

    def _run[T](self, function: Callable[..., Awaitable[T]], *arguments: object) -> T:
        self.send_last_writes()
        return self._loop.run(function, *arguments)

    @property
    def is_unreachable(self) -> bool:
        """Whether the metaservers of the file's cluster are unavailable."""
        return not self._file._vfs.core.meta.is_linked

    def readable(self) -> bool:
        return self._opened().is_readable

    def writable(self) -> bool:
        return self._opened().is_writable

    def seekable(self) -> bool:
        self._opened()
        return True

    def readinto(self, buffer: Buffer, /) -> int:
        count = self._run(self._opened().readinto_at, self._position, buffer)
        self._position += count
        return count

    def readall(self) -> bytes:
        data = self._run(self._opened().read_at, self._position)
        self._position += len(data)
        return data

    def write(self, data: Buffer, /) -> int:
        file = self._opened()
        count = view_of(data).nbytes
        if self._loop.is_current_thread or self._closer == threading.get_ident():
            self._last_writes.append((self._position, bytes(view_of(data))))
            self._position += count
        else:
            self._position = self._run(file.write_at, self._position, data)
        self._needs_flush = not isinstance(file, AsyncStagedFile)
        return count

    def send_last_writes(self) -> None:
        """Make the writes that could not wait."""
        while self._last_writes and not self._loop.is_current_thread:
            self._loop.run(self._file.write_at, *self._last_writes.pop(0))

    def flush(self) -> None:
        file = self._opened()
        if self._needs_flush and self._connection.is_usable and not self._loop.is_current_thread:
            self._needs_flush = False
            try:
                self._run(file.flush)
            except BaseException:
                self._needs_flush = True
                raise

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        file = self._opened()
        if whence in (os.SEEK_DATA, os.SEEK_HOLE):
            self._position = self._run(file.seek, offset, whence)
            return self._position
        size = self.stat().st_size if whence == os.SEEK_END else 0
        self._position = seek_target(offset, whence, self._position, size, self.name)
        return self._position

    def truncate(self, size: int | None = None, /) -> int:
        return self._run(self._opened().truncate, self._position if size is None else size)

    def stat(self) -> Stat:
        """The current attributes."""
        return self._run(self._opened().stat)

    def fsync(self) -> None:
        """Put all written data on stable storage on every replica."""
        self._run(self._opened().fsync)

    def close(self) -> None:
        if self.closed:
            return
        self._needs_flush = False
        super().close()
        if isinstance(self._file, AsyncStagedFile):
            return  # it waits for ``commit`` or ``discard``
        self._connection.remove_file(self)
        if self._closer != threading.get_ident():
            self.release()

    def hold(self) -> Callable[[], None] | None:
        """Let this thread write and close without the servers, until it calls the result. A staged
        file needs none of that."""
        if isinstance(self._file, AsyncStagedFile):
            return None
        self._closer = threading.get_ident()
        return self.release

    def release(self) -> None:
        """Make the last writes, and close the file in the client."""
        self._loop.call_soon(self._file._start_closing, self._last_writes)
        if not self._loop.is_current_thread:
            self._loop.run(self._file.aclose)


class _Flushing:
    """Passes ``flush`` on to the raw file, which Python's buffers do not. ``close`` also calls
    ``flush``, but must not wait twice for unreachable servers."""

    _is_closing = False

    def flush(self: Any) -> None:
        super().flush()  # type: ignore[misc]
        if not self._is_closing:
            self.raw.flush()

    def close(self) -> None:
        self._is_closing = True
        super().close()  # type: ignore[misc]


class _Writer(_Flushing, io.BufferedWriter):
    """The buffer of a file that is only written."""


class _Updater(_Flushing, io.BufferedRandom):
    """The buffer of a file that is read and written."""


def check_layers(
    mode: str, buffering: int, encoding: str | None, errors: str | None, newline: str | None
) -> None:
    """Refuse the arguments that Python's ``open`` refuses, before a file is created or emptied."""
    operator.index(buffering)
    if "b" in mode:
        if (encoding, errors, newline) != (None, None, None):
            raise ValueError("binary mode takes no encoding, errors or newline argument")
    elif not buffering:
        raise ValueError("can't have unbuffered text I/O")
    else:
        io.TextIOWrapper(io.BytesIO(), encoding or "locale", errors, newline)


def with_layers(
    raw: RawFile, buffering: int, encoding: str | None, errors: str | None, newline: str | None
) -> IO[Any]:
    """Add a buffer and a text layer as Python's ``open`` does."""
    layers: list[Any] = [raw]
    if buffering:
        default = API_READ_BUFFER_BYTES if raw.readable() else API_WRITE_BUFFER_BYTES
        kind: Any = _Writer
        if raw.readable() and raw.writable():
            kind = _Updater
        elif raw.readable():
            kind = io.BufferedReader
            raw._file._window_bytes = API_READ_WINDOW_BYTES
        else:  # the write-behind extends the buffer: a commit for each block would stall a stream
            raw._file._is_coherent = False
        layers.insert(0, kind(raw, buffering if buffering > LINE_BUFFERED else default))
    if "b" not in raw.mode:
        text: Any = io.TextIOWrapper(
            layers[0], encoding, errors, newline, buffering == LINE_BUFFERED
        )
        text.mode = raw.mode
        layers.insert(0, text)
    raw._connection.add_file(*layers)
    return cast("IO[Any]", layers[0])


def raw_of(file: IO[Any] | io.IOBase) -> RawFile:
    """Flush a file of TideFS, and return its lowest layer."""
    buffered = getattr(file, "buffer", file)
    raw = getattr(buffered, "raw", buffered)
    if not isinstance(raw, RawFile):
        raise TypeError(f"{file!r} is not a file that tidefs has opened")
    if raw.writable():
        file.flush()
    return raw


class StagedFile(io.BufferedRandom):
    """A binary file that has no name until ``commit``.

    ``with`` commits it, unless the body fails. ``close`` only ends the writing, since
    wrappers close the files that they are given. A file that is dropped is discarded.
    """

    def __init__(self, connection: BlockingConnection, file: AsyncStagedFile) -> None:
        self._connection = connection
        self._staged = file
        connection.resources.add(file)
        self._is_ended = False
        self._is_incomplete = False
        self._raw = RawFile(connection, file, "rb+")
        super().__init__(self._raw, API_WRITE_BUFFER_BYTES)

    def close(self) -> None:
        """Send the buffer. If that fails, the file cannot be committed."""
        try:
            super().close()
        except BaseException:
            self._is_incomplete = True
            raise

    def commit(self) -> Stat:
        """Make the data durable, and give the file its name. Returns its attributes. After an error
        the file is discarded."""
        if self._is_ended:
            raise ValueError("the file was already committed or discarded")
        try:
            self.close()
            if self._is_incomplete:
                raise OSError(errno.EIO, "close() could not write all data", self.name)
            self._raw.send_last_writes()
            named = self._connection.loop.run(self._staged.commit)
            self._is_ended = True
            return named
        finally:
            self.discard()

    def discard(self) -> None:
        """Delete the file, unless it was committed."""
        if self._end() and self._connection.is_usable:
            loop = self._connection.loop
            (loop.start if loop.is_current_thread else loop.run)(self._staged.aclose)

    def _end(self) -> bool:
        """Drop the buffer. Returns whether the file was still staged."""
        was_staged = not self._is_ended
        self._is_ended = True
        self._raw.close()
        self._connection.remove_file(self._raw)
        return was_staged

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not (is_error(error) or self._is_ended):
            self.commit()
        self.discard()

    def __del__(self) -> None:
        if self._end():
            self._connection.loop.start(self._staged.aclose)
