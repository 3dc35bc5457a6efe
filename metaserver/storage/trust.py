"""Tells the next process whether it may use the working copy.

That process gets no report of an earlier failed write-back (``File.check_write_back``). So the
marker has the name ``opened`` only while a sync has confirmed the last commit. It is renamed before
the next commit writes anything. The renames are not synced, so the marker is valid only while the
page cache retains them.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from ...fs.codec import pack
from ...fs.errors import Code, TideError
from ...fs.messages.base import Message
from ...fs.ports.disk import Disk, page_cache_id
from .write_watch import WriteWatch

DIRECTORY = "working"
MARKER_PATH = f"{DIRECTORY}/opened"
_DOUBTED = "in-doubt"
_DOUBTED_PATH = f"{DIRECTORY}/{_DOUBTED}"
_FORMAT = 2
"""A marker of format 1 does not say that the copy was synced."""

log = logging.getLogger(__name__)


class _Marker(Message):
    format: int
    cluster: str
    page_cache: str


def write_marker(disk: Disk, directory: str, cluster: str) -> None:
    """Write the marker of a complete copy in ``directory``, which is not trusted yet."""
    file = disk.open(f"{directory}/{_DOUBTED}", create=True)
    try:
        file.write(0, [pack(_Marker(_FORMAT, cluster, page_cache_id(disk)))])
    finally:
        file.close()


async def is_trusted(disk: Disk, cluster: str) -> bool:
    """Whether the copy that an earlier process has left in DIRECTORY may be used."""
    page_cache = page_cache_id(disk)
    try:
        if not (page_cache and disk.exists(MARKER_PATH)):
            return False
        file = disk.open(MARKER_PATH)
        try:
            return await file.read(0, file.size()) == pack(_Marker(_FORMAT, cluster, page_cache))
        finally:
            file.close()
    except TideError as error:
        log.warning("the working copy is rebuilt: %s", error)
        return False


def distrust(disk: Disk) -> None:
    """Keep the copy that an earlier process has left from being used."""
    if disk.exists(MARKER_PATH):
        disk.remove(MARKER_PATH)


class Trust:
    """Maintains the marker of the open copy in DIRECTORY.

    LMDB reads through a memory map, where a page that the disk cannot read ends the process with
    SIGBUS (mmap(2)). So the copy is also suspect while much of it is read: at start-up, and for a
    checkpoint.
    """

    def __init__(self, disk: Disk, watch: WriteWatch, *, is_new: bool) -> None:
        """``is_new``: this process has written the copy. Otherwise ``is_trusted`` accepted it."""
        self._disk = disk
        self._watch = watch
        self._is_marked = not is_new
        self._owns_marker = True
        self._writes = int(is_new)
        self._confirmed_writes = 0
        self._is_starting = not is_new
        self._doubts = 0
        self._unmark()

    @property
    def is_confirmed(self) -> bool:
        """Whether a sync has confirmed all writes."""
        return self._confirmed_writes == self._writes

    def before_write(self) -> None:
        """Announce a commit. TideError: it must not be made."""
        self._watch.check()
        self._unmark()
        self._writes += 1

    def started(self) -> None:
        """Record that the process has read the pages that it needs to work."""
        if self._is_starting:
            self._is_starting = False
            self._mark_if_due()

    async def confirm(self, sync: Callable[[], Awaitable[None]]) -> None:
        """Confirm the writes so far with ``sync``, or raise ``WorkingCopyLostError``. The caller
        must not run two of these at once, because only one of the syncs would get an error."""
        writes = self._writes
        if writes > self._confirmed_writes and self._watch.loss is None:
            try:
                await sync()
            except TideError as error:
                raise self._watch.lose(error.detail) from None
        self._watch.check()
        self._confirmed_writes = writes
        self._mark_if_due()

    @contextmanager
    def in_doubt(self) -> Iterator[None]:
        """Treat the copy as suspect during the block."""
        self._unmark()
        self._doubts += 1
        try:
            yield
        finally:
            self._doubts -= 1
            self._mark_if_due()

    def release(self) -> None:
        """Give up the marker: the copy is closed, or another one takes its directory."""
        if self._watch.loss is not None:
            with suppress(TideError):  # the next process then finds the same damage
                self._unmark()
        self._owns_marker = self._is_marked = False

    def _unmark(self) -> None:
        if self._is_marked:
            try:
                self._disk.rename(MARKER_PATH, _DOUBTED_PATH)
            except TideError as error:
                if error.code is not Code.NO_ENTRY:
                    raise
            self._is_marked = False

    def _mark_if_due(self) -> None:
        is_suspect = self._is_starting or self._doubts or self._watch.loss is not None
        if self._owns_marker and self.is_confirmed and not (is_suspect or self._is_marked):
            self._is_marked = True  # also after an error, which leaves the name unknown
            with suppress(TideError):  # the next process then rebuilds the copy
                self._disk.rename(_DOUBTED_PATH, MARKER_PATH)
