"""A disk port that reports its errors, and refuses every call once its disk has failed."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NoReturn, TypeVar

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk, DiskSpace, File

T = TypeVar("T")

UNREADABLE_FILES_MAX = 8
"""Read errors in this many files fail the disk. A single bad sector costs only one replica."""


class MonitoredDisk:
    """Wraps a disk port. Errors pass unchanged until ``is_monitored``. From then on, all errors
    except NO_SPACE become DEVICE_ERROR, which makes a client use another replica."""

    def __init__(
        self, disk: Disk, fail: Callable[[TideError], None], suspect: Callable[[], None]
    ) -> None:
        """``fail`` marks the disk as failed. ``suspect`` reports an error that the disk may not
        have caused, such as too many open files."""
        self.is_monitored = False
        self.failure: TideError | None = None
        self._disk = disk
        self._fail = fail
        self._suspect = suspect
        self._unreadable: set[str] = set()

    def call(self, report: Callable[[TideError], None], work: Callable[..., T], *values: Any) -> T:
        """Call a method of the underlying port, and pass its error to ``report``."""
        if self.failure is not None:
            raise TideError(Code.DEVICE_ERROR, self.failure.detail)
        try:
            return work(*values)
        except TideError as error:
            self._raise(report, error)

    async def wait(
        self, report: Callable[[TideError], None], work: Callable[..., Awaitable[T]], *values: Any
    ) -> T:
        """Like ``call``, for an asynchronous method."""
        try:
            return await self.call(report, work, *values)
        except TideError as error:
            self._raise(report, error)

    def _raise(self, report: Callable[[TideError], None], error: TideError) -> NoReturn:
        if not self.is_monitored or error.code is Code.NO_SPACE:
            raise error
        report(error)
        raise TideError(Code.DEVICE_ERROR, error.detail) from None

    def write_failed(self, error: TideError) -> None:
        """Handle a failed write or sync, after which the content of the disk is unknown."""
        if error.code not in (Code.DEVICE_ERROR, Code.READ_ONLY):
            self.call_failed(error)
        else:
            self._fail(error)

    def read_failed(self, path: str, error: TideError) -> None:
        """Handle a failed read of the file ``path``."""
        self._unreadable.add(path)
        if len(self._unreadable) < UNREADABLE_FILES_MAX:
            self.call_failed(error)
        else:
            self.write_failed(error)

    def call_failed(self, error: TideError) -> None:
        """Handle the failure of a call other than a read, a write or a sync."""
        self._suspect()

    def open(self, path: str, *, create: bool = False) -> File:
        file = self.call(self.call_failed, lambda: self._disk.open(path, create=create))
        return _MonitoredFile(self, path, file)

    def exists(self, path: str) -> bool:
        return self.failure is None and self._disk.exists(path)

    def names(self, path: str) -> list[str]:
        return self.call(self.call_failed, self._disk.names, path)

    def make_directory(self, path: str) -> None:
        self.call(self.call_failed, self._disk.make_directory, path)

    def rename(self, path: str, new_path: str) -> None:
        self.call(self.write_failed, self._disk.rename, path, new_path)

    def remove(self, path: str) -> None:
        # The store calls this in threads, where the monitor must not run.
        self.call(lambda error: None, self._disk.remove, path)

    async def remove_large(self, path: str) -> None:
        await self.wait(self.call_failed, self._disk.remove_large, path)

    async def sync_directory(self, path: str) -> None:
        await self.wait(self.call_failed, self._disk.sync_directory, path)

    def space(self) -> DiskSpace:
        return self.call(self.call_failed, self._disk.space)

    def boot_id(self) -> str:
        return self._disk.boot_id()


class _MonitoredFile:
    def __init__(self, disk: MonitoredDisk, path: str, file: File) -> None:
        self._disk = disk
        self._path = path
        self._file = file

    def _read_failed(self, error: TideError) -> None:
        self._disk.read_failed(self._path, error)

    def read_nowait(self, offset: int, length: int) -> bytes | None:
        return self._disk.call(self._read_failed, self._file.read_nowait, offset, length)

    async def read(self, offset: int, length: int) -> bytes:
        return await self._disk.wait(self._read_failed, self._file.read, offset, length)

    def write(self, offset: int, buffers: Sequence[Buffer]) -> None:
        self._disk.call(self._disk.write_failed, self._file.write, offset, buffers)

    async def sync(self) -> None:
        await self._disk.wait(self._disk.write_failed, self._file.sync)

    def sync_nowait(self) -> bool:
        return self._disk.call(self._disk.write_failed, self._file.sync_nowait)

    def drop_cached(self) -> None:
        self._file.drop_cached()

    def size(self) -> int:
        return self._disk.call(self._read_failed, self._file.size)

    def data_ranges(self) -> list[tuple[int, int]]:
        return self._disk.call(self._read_failed, self._file.data_ranges)

    def fileno(self) -> int:
        return self._file.fileno()

    def truncate(self, length: int) -> None:
        self._disk.call(self._disk.write_failed, self._file.truncate, length)

    def allocate(self, offset: int, length: int) -> None:
        self._disk.call(self._disk.write_failed, self._file.allocate, offset, length)

    def close(self) -> None:
        self._file.close()
