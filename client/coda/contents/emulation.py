"""Presents the emulation of the servers to the vfs."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from ....fs.errors import Code, TideError
from ...locks.processes import CheckUse
from ...modlog.log import Record, SentBatch
from ...modlog.write_back import WriteBack
from ...servers.maybe_awaitable import MaybeAwaitable
from ...wholefile.store import Containers
from ..disconnected.servers import DisconnectableServers
from .batches import SentBatches


class OfflineEmulation:
    """Implements ``Emulation``."""

    def __init__(
        self,
        servers: DisconnectableServers,
        containers: Containers,
        *,
        fsync_publishes: bool,
        timeout_ms: int | None,
    ) -> None:
        self._fsync_publishes = fsync_publishes
        self._timeout_ms = timeout_ms
        self._servers = servers
        self._numbers = servers.numbers
        self._work = servers.work
        self._log_writer = servers.log_writer
        self._doubts = servers.doubts
        self._batches = SentBatches(servers, containers)
        assert containers.offline is not None
        self._copies = containers.offline.copies
        self.check_use: CheckUse | None = servers.check_use

    @property
    def is_active(self) -> bool:
        return self._servers.emulates

    def sending(self, records: Sequence[Record], sent: SentBatch, journal: int) -> None:
        self._batches.sending(records, sent, journal)

    def accepted(self, records: Iterable[Record], journal: int, taken: int) -> None:
        self._batches.answered(records, journal, taken)

    def keeps_writes(self, inode: int) -> bool:
        return self._doubts.is_kept(inode)

    def sync_directory(self, inode: int, write_back: WriteBack) -> MaybeAwaitable[None]:
        if self._servers.emulates:
            return self._sync_log(inode)
        if write_back.is_any or self._copies.exist:
            return self._flush(inode, write_back)
        return None

    async def _flush(self, inode: int, write_back: WriteBack) -> None:
        """Send the write-back log, then sync the journal if the mount has a hoard, or went offline
        meanwhile."""
        await write_back.flush()
        if self._servers.emulates:
            await self._sync_log(inode)
        elif self._copies.exist:
            await self._log_writer.sync_hoard()

    async def _sync_log(self, inode: int) -> None:
        await self._log_writer.sync()
        if self._fsync_publishes:
            await self._servers.arrivals.wait(inode, self._timeout_ms)
        else:
            await self._log_writer.delivered(inode, sync=True)

    @contextmanager
    def fetching(self, inode: int) -> Iterator[None]:
        try:
            with self._work.needs_servers(f"inode {inode}"):
                yield
        except TideError as error:
            if error.code not in (Code.TIMED_OUT, Code.UNAVAILABLE):
                raise
            raise TideError(Code.NOT_CACHED, str(error)) from error

    def check_reachable(self, inode: int) -> None:
        self._work.check_reachable(f"inode {inode}")

    def to_remote(self, inode: int) -> int:
        return self._numbers.to_remote(inode)
