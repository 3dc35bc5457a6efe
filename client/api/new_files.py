"""Creates many small files with one transaction of the operation log (`fs/messages/modlog.py`)."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.limits import REINTEGRATED_AT_ONCE_MAX, REINTEGRATED_BYTES_MAX
from ...fs.messages.base import to_wire
from ...fs.messages.meta import Change, Create, Publish
from ...fs.messages.modlog import BatchedChange, BatchedClose
from ...fs.ports.clock import Clock
from ..modlog.sender import BatchSender
from ..servers.interface import MetaServers
from .errors import UNREACHABLE

FILES_MAX = REINTEGRATED_AT_ONCE_MAX // 2
"""Each file takes two changes."""


class SmallFile(NamedTuple):
    """An exclusive creation, and contents of at most INLINE_MAX_BYTES."""

    creation: Create
    data: bytes


def is_full(files: int, data_bytes: int) -> bool:
    """Whether a transaction with this many files and bytes can take no further file."""
    return files >= FILES_MAX or data_bytes >= REINTEGRATED_BYTES_MAX


class NewFiles:
    """The session must accept no leases, or it would get a write lease on each new file."""

    def __init__(self, meta: MetaServers, clock: Clock) -> None:
        self._meta = meta
        self._clock = clock
        self._sender = BatchSender(meta)
        self._session = 0
        """In which the log was begun; 0: its last batch is in doubt, so its number is spent."""
        self._sending = trio.Lock()

    async def create(self, files: Sequence[SmallFile]) -> bool:
        """Create all files durably and return True, or none. If the session ends meanwhile, False
        can also mean all."""
        async with self._sending:
            try:
                return await self._create(files)
            except TideError as error:
                if error.code in UNREACHABLE or error.code is Code.TIMED_OUT:
                    raise
                return False

    async def _create(self, files: Sequence[SmallFile]) -> bool:
        sender = self._sender
        session = self._meta.session
        is_usable = self._session == session and sender.inodes_left >= len(files)
        self._session = 0
        if not is_usable:
            await sender.begin()
        now_ns = self._clock.wall_ns()
        changes: list[BatchedChange] = []
        closes: list[BatchedClose] = []
        for inode, (creation, data) in enumerate(files, sender.next_inode):
            changes.append(_batched(creation, now_ns, 0, inode))
            if data:
                changes.append(
                    _batched(Publish(inode, 0, len(data), None, 0), now_ns, len(data), 0)
                )
            closes.append(BatchedClose(len(changes), inode))
        sender.take_inodes(len(files))
        request = replace(sender.request(changes, closes=closes), guards=[])
        reply = await self._meta.call(request, [file.data for file in files], session=session)
        sender.answered(request.log, request.batch)
        self._session = session
        return not reply.refused


def _batched(change: Change[Any], now_ns: int, data_bytes: int, inode: int) -> BatchedChange:
    return BatchedChange(change.METHOD, list(to_wire(change)), now_ns, data_bytes, inode)
