"""A key-value store in memory whose writes are in one file on the local disk (`frames.py`).

| what happened             | what is there                                                        |
|---------------------------|----------------------------------------------------------------------|
| the process was killed    | everything up to the last ``commit`` that has returned               |
| the machine stopped       | everything up to the last ``sync``, and the beginning of what came   |
|                           | next                                                                 |
| the disk damaged the file | what is before the damage; the whole file is kept in ``aside/`` if   |
|                           | there are logged changes behind                                      |

The store refers to bytes that are elsewhere (``Contents``). They are on stable storage before the
writes that refer to them count as synced. After the machine has stopped, writes behind the last
``Mark`` are only used as long as somebody vouches for such bytes.

When most of the file is outdated, it is written anew in pieces, while commits go to both files.
"""

import logging
import re
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import islice
from typing import NamedTuple, Protocol, cast

import trio

from ....fs.codec import checksum
from ....fs.errors import Code, TideError
from ....fs.limits import KIB, MIB
from ....fs.ports.disk import Disk
from ....fs.ports.replace_file import replace_file, temporary_path
from ....metaserver.state.kv_memory import MemoryKeyValue
from . import records
from .frames import FIRST_LINE, START, FrameFile, Mark, Writes, chain
from .salvage import ASIDE, kept_path, written_behind

log = logging.getLogger(__name__)

FORMAT = re.compile(rb"TideFS journal (\d+)\n")
SPACE_BYTES = 512 * KIB
"""More than any single change needs."""
SPARE_BYTES = 2 * MIB
"""So much room is left when changes are refused: for the end of what was accepted before, such as
the records of some thousand files that are being written, and for removals."""
REWRITTEN_MIN_BYTES = 8 * MIB
"""A smaller file is not written anew."""
PAIRS_AT_ONCE = 1_000
SYNC_MS = 5_000
"""A machine that stops loses the changes of so much time at most, unless they were synced. That is
the commit interval of ext4, too (Documentation/admin-guide/ext4.rst)."""


class Damage(NamedTuple):
    """The end of the file could not be used. ``changes``: how many logged changes are in there;
    ``kept``: the path of the whole file, if there are any."""

    lost_bytes: int
    changes: int = 0
    kept: str = ""


class Contents(Protocol):
    """Bytes to which the store refers."""

    async def sync(self) -> Callable[[], None]:
        """Put everything on stable storage to which the store refers now. The result is called when
        the store is there as well: then what was replaced is not needed any more."""
        ...


class NoContents:
    """The store refers to nothing."""

    async def sync(self) -> Callable[[], None]:
        """Nothing is to be done."""
        return _nothing


def _nothing() -> None:
    pass


Vouched = Callable[[Writes, Writes], Awaitable[bool]]
"""Whether everything is there to which some writes refer, after the second ones."""


async def always(writes: Writes, before: Writes) -> bool:
    """There is nothing to look for."""
    return True


def _never() -> bool:
    return False


class Journal:
    """Implements ``KeyValue``. It is loaded, then it begins; ``open_journal`` does both."""

    def __init__(self, disk: Disk, path: str) -> None:
        self.damage: Damage | None = None
        self.recent: dict[bytes, bytes | None] = {}
        """What was loaded, and may not be on stable storage."""
        self.contents: Contents = NoContents()
        self.make_space: Callable[[], bool] = _never
        """Called when the disk is full: whether something was deleted that is not needed."""
        self._disk = disk
        self._path = path
        self._boot = disk.boot_id()
        self.is_same_boot = False
        """Whether the machine has not stopped since the file was written."""
        self.is_settled = True
        """False: the machine has stopped, and not everything is decided that follows from that. If
        the process ends meanwhile, the next one must decide."""
        self._pairs = MemoryKeyValue()
        self._live_bytes = 0
        self._changed: dict[bytes, bytes | None] = {}
        """What was written since the last commit; None: deleted."""
        self._file: FrameFile | None = None
        self._next: FrameFile | None = None
        """The new file, while there are two."""
        self._found: tuple[int, int] | None = None
        """The end of what was loaded, and the checksum of its last frame, if the file is sound."""
        self._is_named = True
        """Whether the name of the file is on stable storage."""
        self._is_sound = True
        """False: a sync has failed, and nobody knows what is on stable storage."""
        self._tried_end = 0
        """The size of the file when it could not be written anew."""
        self._synced_end = 0
        self._syncing = trio.Lock()
        self._rewriting = trio.Lock()
        self._begun = self._done = 0
        """The numbers of the last sync that has begun, and that has succeeded."""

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
        """NO_SPACE if the disk may have no room for one more change. ``accepted``: it belongs to
        what was allowed before, or makes room."""
        self.commit()
        assert self._file is not None, "it has begun"
        count = SPACE_BYTES if accepted else SPACE_BYTES + SPARE_BYTES
        self._with_space(partial(self._file.reserve, count))

    def _with_space(self, write: Callable[[], None]) -> None:
        while True:
            try:
                write()
            except TideError as error:
                if error.code is not Code.NO_SPACE or not self.make_space():
                    raise
            else:
                return

    def commit(self) -> None:
        """All writes up to now survive the end of this process. NO_SPACE only without ``reserve``:
        then the next commit has them, too."""
        if not self._changed or self._file is None:
            return
        self._with_space(partial(self._file.append, self._changed))
        if self._next is not None:
            try:
                self._next.append(self._changed)
            except TideError as error:
                log.info("the journal is not written anew: %s", error)
                self._next = None
        self._changed = {}

    async def sync(self) -> None:
        """They survive the end of the machine, too."""
        if not self._is_sound:
            await self.write_anew()
        needed = self._begun + 1
        async with self._syncing:
            if self._done >= needed:
                return  # one that began later than this call
            self._begun += 1
            begun = self._begun
            assert self._file is not None, "it has begun"
            synced = await self._sync(self._file)
            await self._sync_name()
            self._done = begun
            synced()

    async def _sync(self, file: FrameFile) -> Callable[[], None]:
        self.commit()
        end = file.end
        synced = await self.contents.sync()
        file.append(Mark(self._boot if self.is_settled else "", end))
        self._synced_end = file.end
        try:
            await file.sync()
        except TideError:
            self._is_sound = self._is_sound and file is not self._file
            raise
        return synced

    async def _sync_name(self) -> None:
        if not self._is_named:
            await self._disk.sync_directory("")
            self._is_named = True

    async def run(self) -> None:
        """Sync what was committed, and keep the file small, for ever."""
        while True:
            await trio.sleep(SYNC_MS / 1000)
            try:
                await self.tidy()
            except TideError as error:
                log.warning("changes of this machine are not on stable storage yet: %s", error)

    async def tidy(self) -> None:
        """Do what there is to do now."""
        assert self._file is not None, "it has begun"
        if self._changed or self._file.end != self._synced_end or not self._is_sound:
            await self.sync()
        if self._file.end > REWRITTEN_MIN_BYTES + max(2 * self._live_bytes, self._tried_end):
            self._tried_end = self._file.end
            await self.write_anew()

    async def close(self) -> None:
        """Sync everything, and close the file."""
        await self.sync()
        assert self._file is not None, "it has begun"
        self._file.free_space()
        self._file.close()

    # --- writing it anew

    async def write_anew(self) -> None:
        """Replace the file by one that has only what counts. Commits go on: what they write is in
        both files, and behind all older values in the new one."""
        async with self._rewriting:
            path = temporary_path(self._path)
            self._remove_if_there(path)
            file = FrameFile(self._disk.open(path, create=True))
            self._next = file
            try:
                await self._copy(file)
                async with self._syncing:
                    synced = await self._sync(file)
                    self._require(file)
                    self._disk.rename(path, self._path)
                    before, self._file, self._next = self._file, file, None
                    self._is_named, self._is_sound, self._tried_end = False, True, 0
                    if before is not None:
                        before.close()
                    await self._sync_name()
                    synced()
            finally:
                if self._file is not file:
                    self._next = None
                    file.close()
                    self._disk.remove(path)

    def _remove_if_there(self, path: str) -> None:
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
        await file.sync()  # the most of it, while other syncs go on

    def _require(self, file: FrameFile) -> None:
        if self._next is not file:
            raise TideError(Code.NO_SPACE, f"writing {self._path} anew")

    # --- opening

    async def load(self, vouched: Vouched = always) -> None:
        """Read the file."""
        if not self._disk.exists(self._path):
            return
        file = self._disk.open(self._path)
        try:
            content = await file.read(0, file.size())
        finally:
            file.close()
        self._check_format(content)
        frames = list(chain(content))
        mark = next((one.mark() for one in reversed(frames) if one.is_mark), Mark("", START))
        self.is_same_boot = bool(self._boot) and mark.boot == self._boot
        pairs: dict[bytes, bytes] = {}
        end, last = START, 0
        for frame in frames:
            found = frame.writes()
            if frame.end > mark.end and found:
                if not self.is_same_boot and not await vouched(found, pairs):
                    break
                self.recent.update(found)
            for key in [key for key, value in found.items() if value is None]:
                del found[key]
                pairs.pop(key, None)
            pairs.update(cast("dict[bytes, bytes]", found))
            end, last = frame.end, frame.checksum
        del frames
        self._pairs = MemoryKeyValue(pairs)
        self._live_bytes = sum(map(len, pairs)) + sum(map(len, pairs.values()))
        await self._look_behind(content, end)
        if content.startswith(FIRST_LINE) and not (self.damage and self.damage.kept):
            self._found = end, last  # else it is written anew

    def _check_format(self, content: bytes) -> None:
        found = FORMAT.match(content)
        if found and found[0] != FIRST_LINE:
            raise TideError(
                Code.NOT_SUPPORTED,
                f"{self._path} in the cache folder was written by a later release of TideFS (format"
                f" {int(found[1])}). It may have changes that no server has: mount with that"
                " release, or name another cache folder",
            )

    async def _look_behind(self, content: bytes, end: int) -> None:
        """What is valid ends there. Keep the file if there is something behind that counts."""
        lost_bytes = len(content[end:].rstrip(b"\0"))
        if not lost_bytes and content.startswith(FIRST_LINE):
            return
        kept, changes = "", len(written_behind(content, end, records.LOGGED))
        if changes or written_behind(content, end, records.CONFLICT):
            kept = kept_path(end, checksum(content))
            self._disk.make_directory(ASIDE)
            await replace_file(self._disk, kept, [content])
            await self._disk.sync_directory("")
        self.damage = Damage(lost_bytes, changes, kept)
        log.warning(
            "the last %d bytes of the journal in the cache folder were torn or damaged, and are not"
            " used%s",
            lost_bytes,
            f". {changes} changes are in there: the whole file is kept as {kept}" if kept else "",
        )

    async def begin(self) -> None:
        """Go on with what was loaded."""
        if self._found is None:
            await self.write_anew()
            self.commit()
            return
        self._remove_if_there(temporary_path(self._path))
        file = self._disk.open(self._path)
        if self.damage is not None:
            file.truncate(self._found[0])
        self._file = FrameFile(file, *self._found)
        if not self.is_same_boot:  # what was read was on stable storage
            await self.sync()


async def open_journal(disk: Disk, path: str) -> Journal:
    """Open the journal in a file, which is made if need be."""
    journal = Journal(disk, path)
    await journal.load()
    await journal.begin()
    return journal
