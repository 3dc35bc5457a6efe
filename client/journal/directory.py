"""The files of the journals of one user, and which of them belong to running mounts.

CLUSTER.ID.lock      locked by the process that writes or sends the journal
CLUSTER.ID.NUMBER    the segments, numbered upwards
"""

import fcntl
import re
from collections.abc import Container, Iterator
from contextlib import closing, suppress
from urllib.parse import quote, unquote

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk, File
from ...fs.ports.disk_real import RealFile

JOURNALS = "+journals"
"""The directory, beside the cache directories. A plus sign in a mount point's name is quoted."""
_NAME = re.compile(r"(.*)\.([0-9a-f]{16})\.(lock|\d+)")


class JournalFiles:
    """The files of one journal."""

    def __init__(self, disk: Disk, cluster: str, journal: int) -> None:
        self.disk = disk
        self.cluster = cluster
        self.id = journal
        self.name = f"{quote(cluster, safe='')}.{journal:016x}"
        self._lock: File | None = None

    def path(self, ending: int | str) -> str:
        return f"{JOURNALS}/{self.name}.{ending}"

    def segments(self) -> list[int]:
        """The numbers of the segments that exist, in order."""
        own = self.cluster, self.id
        return sorted(
            int(end) for *key, end in _names(self.disk) if tuple(key) == own and end != "lock"
        )

    @property
    def page_cache(self) -> str:
        """An id that changes whenever the disk may have lost unsynced writes."""
        return f"{self.disk.boot_id()} {self.disk.mount_id()}"

    @property
    def is_locked(self) -> bool:
        """Whether this object has the lock."""
        return self._lock is not None

    def keep_locked(self) -> None:
        """Create the lock file, unless this object has locked one that still has its name."""
        if not (self.is_locked and self.disk.exists(self.path("lock"))):
            self.unlock()
            self.create()

    def create(self) -> None:
        """Lock a new journal. Its name appears only then, or it would look abandoned."""
        self.disk.make_directory(JOURNALS)
        lock = self.disk.open(self.path("new"), create=True)
        try:
            _try_lock(lock)
            self.disk.rename(self.path("new"), self.path("lock"))
        except TideError:
            lock.close()
            raise
        self._lock = lock

    def try_lock(self) -> bool:
        """Lock a journal that no process uses. A power loss can have removed its lock file."""
        lock = self.disk.open(self.path("lock"), create=True)
        if _try_lock(lock):
            self._lock = lock
        else:
            lock.close()
        return self.is_locked

    def unlock(self) -> None:
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    async def read(self, segment: int) -> bytes:
        with closing(self.disk.open(self.path(segment))) as file:
            return await file.read(0, file.size())

    async def sync(self) -> None:
        for segment in self.segments():
            with closing(self.disk.open(self.path(segment))) as file:
                await file.sync()
        await self.disk.sync_directory(JOURNALS)
        await self.disk.sync_directory("")

    def remove_segment(self, segment: int | str) -> None:
        try:
            self.disk.remove(self.path(segment))
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise

    def remove(self) -> None:
        """Remove the journal, and unlock it."""
        for segment in self.segments():
            self.remove_segment(segment)
        with suppress(TideError):
            self.remove_segment("lock")
        self.unlock()

    async def remove_durably(self) -> None:
        self.remove()
        await self.disk.sync_directory(JOURNALS)


def all_journals(disk: Disk) -> list[JournalFiles]:
    """The journals of all clusters, whether or not they are in use."""
    found = dict.fromkeys((cluster, journal) for cluster, journal, _ in _names(disk))
    return [JournalFiles(disk, cluster, journal) for cluster, journal in found]


def left_journals(disk: Disk, cluster: str, but: Container[int] = ()) -> list[JournalFiles]:
    """Lock and return the journals of a cluster that no process uses. ``but``: ids to skip."""
    found = (files for files in all_journals(disk) if files.cluster == cluster)
    return [files for files in found if files.id not in but and files.try_lock()]


def _names(disk: Disk) -> Iterator[tuple[str, int, str]]:
    for name in disk.names(JOURNALS) if disk.exists(JOURNALS) else ():
        if found := _NAME.fullmatch(name):
            yield unquote(found[1]), int(found[2], 16), found[3]


def _try_lock(file: File) -> bool:
    """A free lock proves the end of its process in any pid namespace (flock(2)). A simulated disk
    has no other processes."""
    if isinstance(file, RealFile):
        try:
            fcntl.flock(file.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        except OSError as error:
            raise TideError(Code.DEVICE_ERROR, f"locking a journal: {error.strerror}") from error
    return True
