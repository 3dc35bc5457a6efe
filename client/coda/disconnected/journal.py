"""An in-memory key-value store, persisted in one file on the local disk (`frames.py`).

| failure       | what survives                                                               |
|---------------|-----------------------------------------------------------------------------|
| process crash | everything up to the last completed ``commit``                              |
| machine crash | everything up to the last ``sync``, and a prefix of the later writes        |
| file damage   | everything before the damage; the whole file is quarantined in ``aside/``   |
|               | if logged changes follow the damage                                         |
| failed write  | everything: the file is rewritten from memory                               |

The store refers to external data (``ExternalContents``), which reaches stable storage before the
writes that refer to it count as synced. After a machine crash, writes after the last ``Mark`` are
replayed only as long as the caller can verify that data.

When most of the file is obsolete, it is rewritten incrementally, and commits go to both files
meanwhile.
"""

import logging
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import NamedTuple, Protocol, cast

import trio

from ....fs.codec import checksum, pack
from ....fs.errors import Code, TideError
from ....fs.limits import KIB, MIB
from ....fs.ports.disk import Disk
from ....fs.ports.replace_file import replace_file, temporary_path
from ....metaserver.state.kv_memory import MemoryKeyValue
from ...cache_format import QUARANTINE
from ...frames import FrameFile, chain
from ..tree import records
from . import migration
from .frames import FAILURE, FIRST_LINE, START, Mark, Writes, is_mark, mark_of, writes_of
from .salvage import KNOWN_LINES, WRITE_BACK_FAILED, quarantine_path, read_remains, written_from

log = logging.getLogger(__name__)

ANY_FIRST_LINE = re.compile(rb"TideFS journal (\d+)\n")
SPACE_BYTES = 512 * KIB
"""More than any single change needs."""
SPARE_BYTES = 2 * MIB
"""The space that remains when changes are refused. It serves removals and the completion of
accepted operations, such as the records of a few thousand files that are being written."""
REWRITTEN_MIN_BYTES = 8 * MIB
"""A smaller file is not rewritten."""
MARK_MAX_BYTES = 256
PAIRS_AT_ONCE = 1_000
SYNC_MS = 5_000
"""A machine crash loses the unsynced changes of at most this interval. ext4 has the same commit
interval (Documentation/admin-guide/ext4.rst)."""


class Damage(NamedTuple):
    """An unusable end of the file. ``changes``: the number of logged changes in it. ``kept``: the
    path of the quarantined file, if there are any."""

    lost_bytes: int
    changes: int = 0
    kept: str = ""


class ExternalContents(Protocol):
    """External data to which the store refers."""

    def unlogged(self) -> list[int]:
        """The files whose unlogged writes the next mount would find and log."""
        ...

    def make_space(self) -> bool:
        """Delete expendable data, because the disk is full. Return whether there was any."""
        ...

    async def sync(self) -> Callable[[], None]:
        """Sync all data to which the store currently refers. The returned function is called once
        the store is synced too, when superseded data can be deleted."""
        ...


def _nothing() -> None:
    pass


Verifier = Callable[[Writes, Writes], Awaitable[bool]]
"""Whether all data that some writes refer to exists. The second argument is the earlier writes."""


async def always(writes: Writes, before: Writes) -> bool:
    """Accept all writes without verification."""
    return True


class Journal:
    """Implements ``KeyValue``. Call ``load``, then ``begin``."""

    def __init__(
        self, disk: Disk, path: str, contents: Callable[[], ExternalContents | None]
    ) -> None:
        """``contents`` returns None until the data is opened, which needs the journal."""
        self.damage: Damage | None = None
        self.flaw = ""
        """Why the loaded file may lack committed writes, although no crash has lost them."""
        self.has_format_1 = False
        """Whether the file had that format when it was loaded: see `migration.py`."""
        self.recent: dict[bytes, bytes | None] = {}
        """The loaded writes that may not be on stable storage."""
        self._contents = contents
        self._disk = disk
        self._path = path
        self._boot, self._mount = disk.boot_id(), disk.mount_id()
        self.is_same_boot = False
        """Whether the page cache has lasted since the file was written: the machine has not
        rebooted, and the disk was not mounted again."""
        self.is_settled = True
        """False until recovery from a machine crash is complete. If the process exits meanwhile,
        the next process must recover."""
        self._pairs = MemoryKeyValue()
        self._live_bytes = 0
        self._changed: dict[bytes, bytes | None] = {}
        """What was written since the last commit; None: deleted."""
        self._file: FrameFile | None = None
        self._opened: FrameFile | None = None
        self._next: FrameFile | None = None
        """The new file, during a rewrite."""
        self._found: tuple[int, int] | None = None
        """The end offset and checksum of the last loaded frame, if the file is intact."""
        self._is_named = True
        """Whether the name of the file is on stable storage."""
        self._is_intact = True
        """False after a failed write or sync, when the state on stable storage is unknown."""
        self._tried_end = 0
        """The size of the file at the last failed rewrite."""
        self._synced_end = 0
        self._syncing = trio.Lock()
        self._rewriting = trio.Lock()
        self._begun = self._done = 0
        """The numbers of the last sync that started, and of the last that succeeded."""

    # --- KeyValue

    def get(self, key: bytes) -> bytes | None:
        return self._pairs.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        before = self._pairs.get(key)
        if before != value:
            self._live_bytes += len(value) - (-len(key) if before is None else len(before))
            self._pairs.put(key, value)
            self._changed[key] = value

    def delete(self, key: bytes) -> bool:
        before = self._pairs.get(key)
        if before is None:
            return False
        self._live_bytes -= len(key) + len(before)
        self._pairs.delete(key)
        self._changed[key] = None
        return True

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._pairs.scan(prefix, after)

    # --- the file

    def reserve(self, *, accepted: bool = False) -> None:
        """Raise NO_SPACE if the disk may lack space for one more change. ``accepted``: the change
        completes an accepted operation, or frees space."""
        self.commit()
        assert self._file is not None, "it has begun"
        count = SPACE_BYTES if accepted else SPACE_BYTES + SPARE_BYTES
        self._with_space(partial(self._file.reserve, count))

    def _with_space(self, write: Callable[[], None]) -> None:
        while True:
            try:
                write()
            except TideError as error:
                contents = self._contents()
                if error.code is not Code.NO_SPACE or contents is None or not contents.make_space():
                    raise
            else:
                return

    def unlogged(self) -> list[int]:
        """See ``ExternalContents.unlogged``."""
        contents = self._contents()
        return [] if contents is None else contents.unlogged()

    def commit(self) -> None:
        """Make all writes so far survive a process crash. Raises NO_SPACE only without a prior
        ``reserve``; the next commit then includes the writes."""
        if not self._changed or self._file is None:
            return
        try:
            self._with_space(partial(self._file.append, self._changed))
        except TideError as error:
            self._is_intact &= error.code is not Code.DEVICE_ERROR
            raise
        if self._next is not None:
            try:
                self._next.append(self._changed)
            except TideError as error:
                log.info("cannot rewrite the journal: %s", error)
                self._next = None
        self._changed = {}

    async def sync(self) -> None:
        """Make all writes so far survive a machine crash."""
        file = self._file
        if self._is_intact:
            try:
                return await self._sync_current()
            except TideError:
                if self._is_intact and file is self._file:
                    raise
        if not self._is_intact:
            await self.rewrite()
        return await self._sync_current()

    async def _sync_current(self) -> None:
        needed = self._begun + 1
        async with self._syncing:
            if self._done >= needed:
                return  # covered by a sync that started after this call
            if not self._is_intact:
                raise TideError(Code.DEVICE_ERROR, f"syncing {self._path}")
            self._begun += 1
            begun = self._begun
            assert self._file is not None, "it has begun"
            synced = await self._sync(self._file)
            await self._sync_name()
            self._done = begun
            synced()

    async def _sync(self, file: FrameFile) -> Callable[[], None]:
        if self._is_intact or not self._changed:
            self.commit()
        else:  # the old file may accept no write
            file.append(self._changed)
        end = file.end
        contents = self._contents()
        synced = _nothing if contents is None else await contents.sync()
        file.reserve(MARK_MAX_BYTES)  # a lack of space is no failure of the file
        try:
            file.append(Mark(self._boot if self.is_settled else "", end, self._mount))
            self._synced_end = file.end
            await file.sync()
        except TideError:
            if file is self._file:
                self._is_intact = False
                with suppress(TideError):  # Linux will not tell the next process
                    file.append(FAILURE)
            raise
        return synced

    async def _sync_name(self) -> None:
        if not self._is_named:
            await self._disk.sync_directory("")
            self._is_named = True

    @property
    def is_syncing(self) -> bool:
        """Whether a sync or a rewrite is in progress, or the file waits to be replaced."""
        return self._syncing.locked() or self._rewriting.locked() or not self._is_intact

    async def run(self) -> None:
        """Sync commits and compact the file periodically, forever."""
        while True:
            await trio.sleep(SYNC_MS / 1000)
            try:
                await self.tidy()
            except TideError as error:
                log.warning("local changes are not on stable storage yet: %s", error)

    async def tidy(self) -> None:
        """Sync and rewrite the file, if either is due."""
        assert self._file is not None, "it has begun"
        if self._changed or self._file.end != self._synced_end or not self._is_intact:
            await self.sync()
        if self._file.end > REWRITTEN_MIN_BYTES + max(2 * self._live_bytes, self._tried_end):
            self._tried_end = self._file.end
            await self.rewrite()

    async def close(self) -> None:
        """Sync everything, and close the file."""
        await self.sync()
        assert self._file is not None, "it has begun"
        self._file.free_space()
        self._file.close()

    # --- rewriting

    async def rewrite(self) -> None:
        """Replace the file with one that has only live pairs. Concurrent commits go to both files,
        and follow all older values in the new file."""
        async with self._rewriting:
            path = temporary_path(self._path)
            self._remove_if_exists(path)
            file = FrameFile(self._disk.open(path, create=True), FIRST_LINE, pack)
            self._next = file
            try:
                await self._copy(file)
                async with self._syncing:
                    synced = await self._sync(file)
                    self._require(file)
                    self._disk.rename(path, self._path)
                    before = self._file
                    self._file = file
                    self._next = None
                    self._is_named = False
                    self._is_intact = True
                    self._tried_end = 0
                    if before is not None:
                        before.close()
                    await self._sync_name()
                    synced()
            finally:
                if self._file is not file:
                    self._next = None
                    file.close()
                    self._disk.remove(path)

    def _remove_if_exists(self, path: str) -> None:
        if self._disk.exists(path):
            self._disk.remove(path)

    async def _copy(self, file: FrameFile) -> None:
        after = b""
        while piece := dict(islice(self._pairs.scan(b"", after), PAIRS_AT_ONCE)):
            self._require(file)
            file.append(piece)
            after = next(reversed(piece))
            await trio.lowlevel.checkpoint()
        file.reserve(SPACE_BYTES + SPARE_BYTES)
        await file.sync()  # flush the bulk without blocking other syncs

    def _require(self, file: FrameFile) -> None:
        if self._next is not file:
            raise TideError(Code.NO_SPACE, f"rewriting {self._path}")

    # --- opening

    async def load(self, verifier: Verifier = always) -> None:
        """Read the file."""
        content, self.flaw = await read_remains(self._disk, self._path)
        if content is None:
            return
        self._check_format(content)
        if not content.startswith(KNOWN_LINES):
            self.flaw = self.flaw or "its first line is damaged"
        self.has_format_1 = content.startswith(migration.FORMAT_1_LINE)
        frames = list(chain(content, START))
        mark = next(map(mark_of, filter(is_mark, reversed(frames))), Mark("", START))
        self.is_same_boot = bool(self._boot) and mark.boot == self._boot
        self.is_same_boot &= mark.mount in ("", self._mount)
        pairs: dict[bytes, bytes] = {}
        end = START
        last = 0
        for frame in frames:
            found = writes_of(frame)
            if not found and not is_mark(frame):
                self.flaw = self.flaw or WRITE_BACK_FAILED
            if frame.end > mark.end and found:
                if not self.is_same_boot and not await verifier(found, pairs):
                    break
                self.recent.update(found)
            for key in [key for key, value in found.items() if value is None]:
                del found[key]
                pairs.pop(key, None)
            pairs.update(cast("dict[bytes, bytes]", found))
            end = frame.end
            last = frame.checksum
        del frames
        self._pairs = MemoryKeyValue(pairs)
        self._live_bytes = sum(map(len, pairs)) + sum(map(len, pairs.values()))
        await self._inspect_rest(content, end)
        if not self.flaw and not (self.damage and self.damage.kept):
            self._found = end, last  # otherwise it is rewritten

    def _check_format(self, content: bytes) -> None:
        found = ANY_FIRST_LINE.match(content)
        if found and found[0] not in KNOWN_LINES:
            raise TideError(
                Code.NOT_SUPPORTED,
                f"{self._path} in the cache directory was written by a later release of TideFS"
                f" (format {int(found[1])}). It may contain unsent changes: mount with that"
                " release, or use another cache directory",
            )

    async def _inspect_rest(self, content: bytes, end: int) -> None:
        """Examine the file after its valid ``end``. Quarantine it if changes or conflicts
        follow."""
        lost_bytes = len(content[end:].rstrip(b"\0"))
        if not lost_bytes and content.startswith(KNOWN_LINES):
            return
        kept = ""
        changes = len(written_from(content, end, records.LOGGED))
        if changes or written_from(content, end, records.CONFLICT):
            kept = quarantine_path(end, checksum(content))
            self._disk.make_directory(QUARANTINE)
            await replace_file(self._disk, kept, [content])
            await self._disk.sync_directory("")
        self.damage = Damage(lost_bytes, changes, kept)
        log.warning(
            "the last %d bytes of the journal in the cache directory were torn or damaged, and are"
            " not used%s",
            lost_bytes,
            f". They contain {changes} changes: the file is preserved as {kept}" if kept else "",
        )

    def open_unchanged(self) -> None:
        """Do the part of ``begin`` that is essential for an intact journal, and writes nothing."""
        if self._found is None:
            raise TideError(Code.CORRUPT, "the journal is missing from the cache directory")
        self._opened = FrameFile(self._disk.open(self._path), FIRST_LINE, pack, *self._found)

    async def begin(self) -> None:
        """Open the loaded journal for writing."""
        if self._found is None:
            await self.rewrite()
            self.commit()
            return
        if self._opened is None:
            file = self._disk.open(self._path)
            if self.damage is not None:
                file.truncate(self._found[0])
            self._opened = FrameFile(file, FIRST_LINE, pack, *self._found)
        self._file, self._opened = self._opened, None
        self._remove_if_exists(temporary_path(self._path))
        if self.has_format_1:
            await migration.convert(self._file, self._changed, self.commit, SPACE_BYTES)
        if not self.is_same_boot:  # after a reboot, the loaded data came from stable storage
            await self.sync()
