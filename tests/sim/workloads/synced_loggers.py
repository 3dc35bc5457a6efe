"""Applications that append to logs and call fsync(2), so that their mounts open tails
(``docs/design/synced-appends.md``). ``synced_log.py`` has the checks.

A tail needs a writer that is left alone for a while. So one mount at a time writes a log. The
applications on the others stand by: they look at it now and then, and continue it once it is idle.
"""

import os
import random
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.deploy.fstest.stress.checkers.excuses import ExcuseLedger
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES, KIB, LOCK_END
from tidefs.fs.messages.base import Request
from tidefs.fs.messages.recovery import ReadBackup, RecordBackup, ReleaseBackup
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.fs.snapshot_inodes import NAME

from ..harness.calls import calling
from ..harness.checkers.model import Path
from ..harness.checkers.synced_log import Rotation, Style, SyncedLog
from ..harness.cluster import Cluster
from ..harness.determinism import HOST
from ..harness.options import Options
from ..harness.user import READ_MAX_BYTES, OpenFile, User, as_text
from .sharers import Sharer

FIRST_PROCESS = 2_000
"""Process ids on one machine must differ: lockers and counters use the lower ones."""
HEADERS_BYTES = (0, INLINE_MAX_BYTES + 1, INLINE_MAX_BYTES + 1, min(CHUNK_BYTES, 256 * KIB) - 9_000)
PADDINGS_MAX_BYTES = (50, 1_000, 8_000)
LOG_MAX_BYTES = READ_MAX_BYTES // 2
"""From here on, records are short. One read(2) must return the log, because only that is atomic."""
IN_A_ROW_MAX = 12
RECORD_PAUSES_MAX_S = (0.0, 0.1, 0.5)
IDLE_S = 3.0
"""After this time without an append, another mount continues the log."""
STANDBY_MAX_S = 3.0
COPIES_MAX = 3

UNSYNCED_IN = 0.1
ROTATES_IN = 0.15
CLOSES_IN = 0.1
INTRUDES_IN = 0.03
"""The share of a standby's steps in which it appends to a log that is not idle."""
LOOKS_IN = 0.25


def make_synced_loggers(
    cluster: Cluster, options: Options, chance: random.Random
) -> Iterator[SyncedLogger]:
    """Each mount gets one application for each log. The remainder are second ones for the first."""
    count = max(1, options.synced_loggers // options.clients) if options.synced_loggers else 0
    logs = [draw_log(chance, b"log%d" % number) for number in range(count)]
    for number in range(options.synced_loggers):
        log = logs[number // options.clients % count]
        is_first = number // options.clients < count and number % options.clients == 0
        yield SyncedLogger(
            cluster, f"g{number}", number, log, is_first=is_first, rotates=options.logs_emptied
        )


def draw_log(chance: random.Random, name: bytes) -> SyncedLog:
    return SyncedLog((name,), chance.choice([Style.APPEND, *Style]), chance.choice(HEADERS_BYTES))


class SyncedLogger(Sharer):
    """A writer and reader of one log."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        number: int,
        log: SyncedLog,
        *,
        is_first: bool,
        rotates: bool,
    ) -> None:
        """``is_first``: it creates the log, and is its writer if there is only one. Only this
        application ``rotates``."""
        super().__init__(cluster, name)
        chance = self._random
        appends = log.style is Style.APPEND or (log.style is Style.LOCKED and chance.random() < 0.5)
        self.flags = os.O_RDWR | (os.O_APPEND if appends else 0)
        self._log = log
        self._process = FIRST_PROCESS + number
        self._is_first = is_first
        self._rotates = rotates and is_first
        self._padding_max_bytes = chance.choice(PADDINGS_MAX_BYTES)
        self._is_locked = False
        self._unsynced: list[bytes] = []
        self._rotations: list[Rotation] = []
        """Those that may still take effect."""
        self._made = 0
        self._copies: dict[Path, tuple[float, float]] = {}
        """The log in snapshots and clones, each with the period of its snapshot."""

    # --- life cycle ----------------------------------------------------------------------------

    async def prepare(self, user: User) -> None:
        if self._is_first:
            file = await user.create(self._log.path, 0o644)
            if self._log.header:
                await file.write(0, self._log.header)
            await file.fsync()
            await file.close()
            self._log.inode = file.inode

    async def check_all(self, user: User) -> None:
        log, conditions = self._log, self._cluster.conditions
        copies = dict(self._copies)
        if self._is_first:
            await user.vfs.core.meta.call(ReleaseBackup())  # a fault may have cost it its pin
            log.check_reports(conditions.expiries)
            began_s = log.now_s()
            log.check_size((await user.look(log.path)).size, began_s, "last")
            copies[log.path] = began_s, log.now_s()
        for path, period in copies.items():
            _, data = await User(user.vfs, self.base, only_reads=True).read_all(path)
            log.check(as_text(path), data, period, conditions.exposure())

    def client_died(self) -> None:
        self._forget_descriptor()
        super().client_died()

    async def _close_all(self) -> None:
        self._forget_descriptor()
        await super()._close_all()

    def _forget_descriptor(self) -> None:
        self._is_locked = False
        self._unsynced.clear()

    async def _step(self) -> None:
        log, chance = self._log, self._random
        is_idle = trio.current_time() - log.active_s > IDLE_S
        is_due = log.writer == HOST.get() or is_idle or chance.random() < INTRUDES_IN
        if is_due and (self._is_first or log.style is not Style.SOLE):
            await self.append_some()
            if chance.random() < CLOSES_IN:
                await self._close_all()
            if chance.random() >= LOOKS_IN / 2:
                return
        else:
            await self._close_all()
            await self._wait(STANDBY_MAX_S)
            if chance.random() >= LOOKS_IN:
                return
        await chance.choice((self.look, self.look, self.look, self.copy, self._back_up))()

    # --- writing -------------------------------------------------------------------------------

    async def append_some(self) -> None:
        """Append records, and sync nearly each of them."""
        log, chance = self._log, self._random
        log.writer, log.active_s = HOST.get(), trio.current_time()
        file = await self._open(log.path)
        if log.style is Style.LOCKED and not self._is_locked:
            everything = LockRange(True, 0, LOCK_END, self._process)
            lock = partial(file.lock, self._process, everything, wait=True, flock=self._flocks)
            await self._ask(f"lock #{file.inode}", lock)
            self._is_locked = True
        if self._rotates and chance.random() < ROTATES_IN:
            await self._rotate(file)
        pause_max_s = chance.choice(RECORD_PAUSES_MAX_S)
        for _ in range(chance.randint(1, IN_A_ROW_MAX)):
            await self._append(file)
            if chance.random() >= UNSYNCED_IN:
                await self._sync(file)
            log.active_s = trio.current_time()
            await self._wait(pause_max_s)
        if self._is_locked and chance.random() < 0.3:
            self._is_locked = False
            unlock = partial(file.unlock, self._process, 0, LOCK_END, flock=self._flocks)
            await self._ask(f"unlock #{file.inode}", unlock)

    @property
    def _flocks(self) -> bool:
        """Whether the log's lock is that of flock(2). All its writers must use the same kind."""
        return self._log.inode % 2 == 0

    async def _append(self, file: OpenFile) -> None:
        log = self._log
        end = 0 if self.flags & os.O_APPEND else await self._size(file)
        most_bytes = self._padding_max_bytes if log.written_bytes < LOG_MAX_BYTES else 0
        data = log.attempt(self.name, HOST.get(), self._random.randint(0, most_bytes))
        text = f"append #{file.inode} {data[:6]!r} {end}+{len(data)}"
        await self._ask(text, partial(file.write, end, data))
        self._unsynced.append(data)

    async def _sync(self, file: OpenFile) -> None:
        await self._ask(f"fsync #{file.inode}", self._random.choice((file.fsync, file.fdatasync)))
        if self._unsynced:  # so this mount has had the write lease after any earlier truncation
            self._end_rotations()
        self._log.acknowledge(self._unsynced)
        self._unsynced.clear()

    async def _rotate(self, file: OpenFile) -> None:
        rotation = self._log.rotate()
        self._rotations.append(rotation)
        await self._ask(f"truncate #{file.inode}", partial(file.truncate, len(self._log.header)))
        await self._sync(file)
        rotation.is_certain = True
        self._end_rotations()

    def _end_rotations(self) -> None:
        while self._rotations:
            self._rotations.pop().ended_s = self._log.now_s()

    # --- reading -------------------------------------------------------------------------------

    async def look(self) -> None:
        """Check the size of the log, and its contents."""
        file = await self._open(self._log.path)
        await self._size(file)
        began_s = self._log.now_s()
        data = await self._read(file)
        self._check(self._log.path, data, (began_s, self._log.now_s()))

    async def _size(self, file: OpenFile) -> int:
        began_s = self._log.now_s()
        size = (await self._ask(f"fstat #{file.inode}", file.attributes)).size
        self._log.check_size(size, began_s, HOST.get())
        return size

    async def _read(self, file: OpenFile) -> bytes:
        return await self._ask(f"read #{file.inode}", partial(file.read, 0, READ_MAX_BYTES))

    def _check(self, path: Path, data: bytes, period: tuple[float, float]) -> None:
        uncounted = replace(self._cluster.conditions, excuses=ExcuseLedger())
        name = f"{as_text(path)} on {HOST.get()}"
        self._log.check(name, data, period, uncounted.exposure())

    async def copy(self) -> None:
        """Create a snapshot, and clone the log from it."""
        if self._made >= COPIES_MAX:
            return
        self._made += 1
        log, name = self._log, f"{self.name}.{self._made}".encode()
        directory = (await self._ask("stat .", partial(self.user.look, ()))).inode
        began_s = log.now_s()
        await self._request(CreateSnapshot(directory, name, name))
        path, period = (NAME, name, *log.path), (began_s, log.now_s())
        self._copies[path] = period
        opening = partial(self.user.open, path, os.O_RDONLY)
        source = self._files[path] = await self._ask(f"open {as_text(path)}", opening)
        data = await self._read(source)
        self._check(path, data, period)
        creating = partial(self.user.create, (name,), 0o644)
        clone = self._files[name,] = await self._ask(f"create {name.decode()}", creating)
        await self._ask(f"clone #{clone.inode}", partial(clone.copy_from, source, 0, 0, data))
        await self._ask(f"fsync #{clone.inode}", clone.fsync)
        self._copies[name,] = period
        for opened in path, (name,):
            await self._ask(f"close {as_text(opened)}", self._files.pop(opened).close)

    async def _back_up(self) -> None:
        """Take a metadata backup for the sake of its pin, and discard it."""
        run = self._random.getrandbits(32) + 1
        if await self._ask(f"read backup {run}", partial(self._read_backup, run)):
            await self._request(RecordBackup(run))

    async def _read_backup(self, run: int) -> bool:
        """Read all pieces: the metaserver serves no other backup before. False: a new connection,
        or another application of this mount, has ended the backup."""
        piece = 0
        try:
            with calling(as_text(self.base)):
                while (await self.user.vfs.core.meta.call(ReadBackup(run, piece))).pairs:
                    piece += 1
        except TideError as error:
            if error.code is not Code.STALE_SEQUENCE or not piece:
                raise
            return False
        return True

    async def _request(self, request: Request[Any]) -> None:
        async def call() -> None:
            with calling(as_text(self.base)):
                await self.user.vfs.core.meta.call(request)

        await self._ask(repr(request), call)
