"""Applications that deliver mail: every acknowledged message must be in its mailbox.

Each application has a directory with a mailbox, to which it appends, usually under a lock.
Occasionally it replaces the mailbox with a new one. All applications, on all mounts, take numbers
from one spool: a number belongs to the application that has created the file of that name and
synced the directory.

A disk may be full, and a session may end. Then a call on the file or directory must fail between
the write and the end of the close, or the sync of the directory: an error is allowed, a silent loss
is not.
"""

import os
from functools import partial

from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END, WRITE_BACK_MS

from ..harness.checkers.conditions import ViolationError
from ..harness.checkers.model import Path
from ..harness.cluster import Cluster
from ..harness.user import CALLER, User, as_text
from .appenders import RECORD_MIN_BYTES, Journal
from .sharers import LOST, Sharer

SPOOL: Path = (b"spool",)
IN_A_ROW_MAX = 3
NUMBERS_MAX = 8
BETWEEN_MAX_S = 0.2
"""The maximum pause between two writes: the append lock may or may not be released meanwhile."""
FIRST_UID = 2_000

DOINGS = ("deliver", "deliver", "deliver", "take_numbers", "begin_anew")


class Spool:
    """The numbers and their acknowledged owners."""

    def __init__(self) -> None:
        self.next = 0
        self._owners: dict[int, int] = {}

    def passed(self, number: int) -> None:
        """Record that a number is taken."""
        self.next = max(self.next, number + 1)

    def take(self, number: int, uid: int) -> None:
        """Record that ``uid`` owns a number, after the directory was synced."""
        if number in self._owners:
            raise ViolationError(f"{number} is taken by {uid} and by {self._owners[number]}")
        self._owners[number] = uid
        self.passed(number)

    async def check(self, user: User) -> None:
        """Check that each number still has its owner."""
        there = {entry.name: entry.attributes.uid for entry in await user.entries(SPOOL)}
        for number, uid in self._owners.items():
            found = there.get(b"%d" % number)
            if found != uid:
                raise ViolationError(f"number {number} was taken by {uid}, and is {found}'s")


class Mailer(Sharer):
    """An application that delivers mail."""

    flags = os.O_RDWR | os.O_APPEND
    lost = LOST | {Code.EXISTS}
    """A name that was created after the session had ended may belong to another client."""

    def __init__(
        self, cluster: Cluster, name: str, number: int, spool: Spool, length_max: int, *, sync: bool
    ) -> None:
        """``sync``: data that is only closed may be lost in this run, so sync before closing."""
        super().__init__(cluster, name)
        self._directory: Path = (name.encode(),)
        self._number = number
        self._spool = spool
        self._length_max = length_max
        self._sync = sync
        self._boxes = 0
        self._box: Journal | None = None

    async def prepare(self, user: User) -> None:
        await user.mkdir(self._directory, 0o755)
        if self._number == 0:
            await user.mkdir(SPOOL, 0o755)

    async def check_all(self, user: User) -> None:
        if self._number == 0:
            await self._spool.check(user)
        if self._box is not None:
            _, data = await user.read_all(self._box.path)
            self._box.check(data, self._cluster.conditions.exposure())

    async def _step(self) -> None:
        if self._box is None:
            await self._make_box()
        else:
            await getattr(self, f"_{self._random.choice(DOINGS)}")(self._box)

    # --- the mailbox ---------------------------------------------------------------------------

    async def _make_box(self) -> None:
        """Create a mailbox under a name that has not been tried before."""
        self._boxes += 1
        path = (*self._directory, b"%d" % self._boxes)
        await self._make(path)
        if self._sync:
            sync = partial(self.user.sync_directory, self._directory)
            await self._ask(f"sync {as_text(self._directory)}", sync)
        await self._close_all()
        self._box = Journal(path, sync=self._sync)

    async def _begin_anew(self, box: Journal) -> None:
        """Replace the mailbox. The old one is not open anywhere, so its space is freed."""
        self._box = None
        await self._ask(f"remove {as_text(box.path)}", partial(self.user.unlink, box.path))
        await self._make_box()

    async def _deliver(self, box: Journal) -> None:
        file = await self._open(box.path)
        if self._random.random() < 0.7:
            lock = LockRange(True, 0, LOCK_END, self._number)
            take = partial(file.lock, self._number + 1, lock, wait=True, flock=False)
            await self._ask(f"lock #{file.inode}", take)
        written = []
        for _ in range(self._random.randint(1, IN_A_ROW_MAX)):
            length = self._random.randint(RECORD_MIN_BYTES, self._length_max)
            record = box.attempt(self.name, length)
            write = partial(file.write, 0, record)
            await self._ask(f"append #{file.inode} {record[:8]!r} {length}", write)
            written.append(record)
            await self._wait(BETWEEN_MAX_S)
        if self._sync or self._random.random() < 0.2:
            await self._ask(f"fsync #{file.inode}", file.fsync)
            box.acknowledge(written)
        del self._files[box.path]
        await self._ask(f"close #{file.inode}", file.close)
        box.acknowledge(written)

    # --- the spool -----------------------------------------------------------------------------

    async def _take_numbers(self, _box: Journal) -> None:
        """Take several numbers, so that the mount eventually has exclusive use of the spool."""
        for _ in range(self._random.randint(1, NUMBERS_MAX)):
            await self._take_number()

    async def _take_number(self) -> None:
        number, uid = self._spool.next, FIRST_UID + self._number
        path = (*SPOOL, b"%d" % number)
        if not await self._make(path, uid):
            self._spool.passed(number)
            return
        # the write-back may or may not have happened by then
        await self._wait(WRITE_BACK_MS / 1000)
        sync = partial(self.user.sync_directory, SPOOL)
        await self._ask(f"sync {as_text(SPOOL)}", sync)
        self._spool.take(number, uid)
        await self._close_all()

    async def _make(self, path: Path, uid: int = FIRST_UID) -> bool:
        """Create a file unless it exists; return whether it was created. Like the kernel, look it
        up first."""

        async def make() -> bool:
            try:
                await self.user.look(path)
            except TideError as error:
                if error.code is not Code.NO_ENTRY:
                    raise
            else:
                return False
            try:
                caller = CALLER._replace(uid=uid)
                self._files[path] = await self.user.create(path, 0o644, caller)
            except TideError as error:
                if error.code is not Code.EXISTS:
                    raise
                return False
            return True

        return await self._ask(f"create {as_text(path)}", make)
