"""The file objects of the fsspec interface."""

from __future__ import annotations

import atexit
import errno
import inspect
import io
import logging
import os
import sys
import warnings
import weakref
from collections.abc import Callable
from contextlib import suppress
from types import FrameType, TracebackType
from typing import IO, TYPE_CHECKING, Any, BinaryIO, Self

from fsspec.spec import AbstractBufferedFile
from fsspec.transaction import Transaction

from ...client.api.blocking_files import StagedFile
from ...client.api.file_system import FileSystem
from ...fs.limits import API_READ_BUFFER_BYTES

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

LINE_STEP_BYTES = 1024

log = logging.getLogger(__name__)

_new_files: weakref.WeakSet[NewFile] = weakref.WeakSet()


class ReadFile(AbstractBufferedFile):  # type: ignore[misc]
    """A file that is open for reading. Its contents stay the same if another file replaces it.
    The base class provides pickling, and the cache types on which ``blockcache::`` and
    ``fsspec.parquet`` rely."""

    def __init__(
        self, fs: Any, path: str, file: BinaryIO, block_size: int | str | None, **options: Any
    ) -> None:
        self._file = file
        if block_size in (None, "default"):
            block_size = API_READ_BUFFER_BYTES  # the client reads ahead by itself
        options["size"] = FileSystem.fstat(file).st_size
        super().__init__(fs, path, "rb", block_size, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        self._file.seek(start)
        return self._file.read(max(0, min(end, self.size) - start))

    def readline(self, size: int | None = -1) -> bytes:
        """Read a line in small steps. The base class would copy a whole block for each line."""
        line: bytes = self.readuntil(b"\n", LINE_STEP_BYTES)
        if size is not None and 0 <= size < len(line):
            self.seek(size - len(line), os.SEEK_CUR)
            return line[:size]
        return line

    def close(self) -> None:
        try:
            super().close()
        finally:
            self._file.close()


class NewFile(io.BufferedIOBase):
    """A file that appears whole or not at all: at ``close``, or without ``autocommit`` at
    ``commit``. It is discarded after a failed write, and if an exception ends its ``with``.

    A file that the program never closes may be incomplete, so it is discarded with a warning.
    """

    def __init__(self, fs: Any, path: str, mode: str, staged: StagedFile, autocommit: bool) -> None:
        self.fs = fs
        self.path = self.name = path
        self.mode = mode
        self.autocommit = autocommit
        self._staged = staged
        self._sink: IO[bytes] = staged
        self._pid = os.getpid()
        self._is_ended = False
        self._has_failed = False
        self._is_wrapper_dropped = False
        self._enclosing = _running_cleanups()
        """The cleanups within which the writing began. They did not interrupt it."""
        _new_files.add(self)

    def compress(self, compressor: Callable[..., IO[bytes]]) -> None:
        """Pass all data through one of fsspec's compressors."""
        self._sink = compressor(self._staged, mode="w")

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return self._sink is self._staged

    def write(self, data: ReadableBuffer, /) -> int:
        if self._pid != os.getpid():
            raise ValueError("I/O operation on a file that the parent process has opened")
        count = memoryview(data).nbytes
        self._changing(self._sink.write, data)
        return count

    def tell(self) -> int:
        return self._sink.tell()

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        return self._sink.seek(offset, whence)

    def truncate(self, size: int | None = None, /) -> int:
        return self._sink.truncate(size)

    def flush(self, force: bool = False) -> None:
        """Do nothing, because no reader can see the data before the commit."""

    def _changing(self, method: Callable[..., object], *arguments: object) -> None:
        try:
            method(*arguments)
        except BaseException:
            self._has_failed = self._has_failed or not self.closed
            raise

    def _dealloc_warn(self, wrapper: object) -> None:
        """Called by a text or buffer layer of ``io`` before its finalizer closes this file
        (CPython, Modules/_io/textio.c and bufferedio.c)."""
        self._is_wrapper_dropped = True

    def close(self) -> None:
        """End the file. A call from the finalizer of a wrapper has no effect."""
        is_dropped, self._is_wrapper_dropped = self._is_wrapper_dropped, False
        closers = [one for one in _running_cleanups() if one not in self._enclosing]
        if self.closed or is_dropped or (closers and closers[0].f_code.co_name == "__del__"):
            return
        if self._pid != os.getpid():
            self.discard()
        elif any(map(_is_leaving_failed_block, closers)):
            self.discard()
            log.warning("tidefs: %r ended the writing of %s: discarded", sys.exception(), self.path)
        elif self.autocommit:
            self.commit()
        else:
            self._finish()

    def _finish(self) -> None:
        try:
            self._changing(self._sink.close)
            self._changing(self._staged.close)
        finally:
            super().close()

    def commit(self) -> None:
        """Give the file its name, unless it was discarded."""
        if self._is_ended:
            return
        try:
            if self._has_failed:
                raise OSError(errno.EIO, "a write has failed, so the file was discarded", self.path)
            self._finish()
            self._staged.commit()
        finally:
            self.discard()

    def discard(self) -> None:
        """Delete the file, unless it was committed."""
        self._is_ended = True
        self._enclosing = []
        self._staged.discard()
        with suppress(OSError, ValueError):  # a compressor tries to write its last block
            self._sink.close()
        super().close()

    def __enter__(self) -> Self:
        self._enclosing = _running_cleanups()
        return super().__enter__()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if kind is None:
            self.close()
        else:
            self.discard()

    def abandon(self) -> None:
        """Discard a file that the program has left unfinished, with a warning."""
        if self._is_ended:
            return
        omitted = "committed" if self.closed else "closed"
        self.discard()
        if self._pid == os.getpid():
            message = f"tidefs: {self.path} was never {omitted}, so its new data was discarded"
            warnings.warn(f"{message}; use `with`", RuntimeWarning, stacklevel=3)

    def __del__(self) -> None:
        self.abandon()


class NewTextFile(io.TextIOWrapper):
    """A text layer that discards its file if an exception ends its ``with``."""

    def __init__(self, file: NewFile, **options: Any) -> None:
        super().__init__(file, **options)
        self._file = file

    def __enter__(self) -> Self:
        self._file.__enter__()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if kind is not None:
            self._file.discard()
        self.close()


class WholeFiles(Transaction):  # type: ignore[misc]
    """A transaction that commits nothing if one of its files is still open."""

    def complete(self, commit: bool = True) -> None:
        unclosed = [file.path for file in self.files if commit and not file.closed]
        super().complete(commit and not unclosed)
        if unclosed:
            raise ValueError(f"{unclosed[0]} was not closed, so the transaction was discarded")

    def check_unwritten(self, path: str) -> None:
        """Refuse an append or an exclusive creation that would conflict at the commit."""
        path = os.path.normpath(path)
        if any(not one._is_ended and os.path.normpath(one.path) == path for one in self.files):
            raise ValueError(f"this transaction already writes {path}: only mode w can follow")


def _running_cleanups() -> list[FrameType]:
    """The callers that are an ``__exit__`` or a ``__del__``, the innermost first."""
    found, frame = [], inspect.currentframe()
    while frame is not None:
        if frame.f_code.co_name in ("__del__", "__exit__"):
            found.append(frame)
        frame = frame.f_back
    return found


def _is_leaving_failed_block(cleanup: FrameType) -> bool:
    """Whether a cleanup has received the current exception.

    ``fsspec.open`` and pandas wrap a file in context managers that call only ``close``, also after
    an exception. A handler that closes a complete file makes the same calls on the file.
    """
    error = sys.exception()
    return error is not None and any(
        one is error
        for value in cleanup.f_locals.values()
        for one in (value if type(value) is tuple else (value,))
    )


@atexit.register
def _abandon_all() -> None:
    """Runs before the connections close. The interpreter may never finalize the files."""
    for file in list(_new_files):
        file.abandon()
