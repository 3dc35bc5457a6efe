"""The directories port on the real file system."""

import errno
import fcntl
import os
import stat
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress

import trio

from ..errors import Code, TideError
from .disk_real import RealDisk, translate

Lock = Callable[[str], AbstractContextManager[int]]
"""Locks a directory, and yields the descriptor of its lock file."""

_NOT_OF_THE_DEVICE = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM}
)


class RealDirectoryLock:
    """A locked directory. The probe writes to its lock file."""

    def __init__(self, path: str, lock: Lock) -> None:
        self._path = path
        self._held = ExitStack()
        self._descriptor: int | None = self._held.enter_context(lock(path))
        self._guard = threading.Lock()
        self._directory = os.stat(path)
        self.device = self._directory.st_dev
        # A private limiter: the threads of a hung disk may have exhausted the shared one.
        self._limiter = trio.CapacityLimiter(1)

    async def probe(self) -> None:
        try:
            await trio.to_thread.run_sync(
                self._probe, abandon_on_cancel=True, limiter=self._limiter
            )
        except OSError as error:
            if error.errno not in _NOT_OF_THE_DEVICE:
                raise translate(error, "probing", self._path) from None

    def _probe(self) -> None:
        with self._guard:
            if self._descriptor is None:
                return
            # The thread may outlive the lock, whose descriptor number is then reused.
            descriptor = os.dup(self._descriptor)
        try:
            if not os.path.samestat(os.stat(self._path), self._directory):
                raise TideError(Code.DEVICE_ERROR, "the directory was unmounted or replaced")
            os.pwrite(descriptor, b"\n", 0)
            os.fdatasync(descriptor)
        finally:
            os.close(descriptor)

    def release(self) -> None:
        with self._guard:
            descriptor = self._descriptor
            self._descriptor = None
        if descriptor is not None:
            # The duplicate of an abandoned probe would keep the lock after the close (flock(2)).
            with suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_UN)
        self._held.close()


class RealDirectories:
    """The directories of this machine."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    def resolve(self, path: str) -> str:
        return os.path.realpath(path)

    def disk(self, path: str) -> RealDisk:
        return RealDisk(path)

    def check_private(self, path: str) -> None:
        try:
            found = os.stat(path)
        except OSError as error:
            reason = f"cannot be used ({error.strerror}): create the directory on that machine"
        else:
            if not stat.S_ISDIR(found.st_mode):
                reason = "is not a directory"
            elif found.st_uid != os.geteuid():
                reason = f"must belong to user {os.geteuid()}, who runs the chunkserver: use chown"
            elif found.st_mode & stat.S_IWOTH:
                reason = "is writable for every user: use chmod 700, or a subdirectory"
            else:
                return
        raise TideError(Code.FOREIGN_FOLDER, f"{path} {reason}")

    def claim(self, path: str) -> RealDirectoryLock:
        return RealDirectoryLock(path, self._lock)
