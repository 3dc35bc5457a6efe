"""Decides which requests wait until the open tail of another session is closed. Does no I/O.

The logged size of such a file may be too small. A request waits for one attempt at the recovery.
If that fails, the tail is *stuck*: the requests that need the size are refused until the replicas
return, and all others proceed with the logged size, but without a lease.

If no chunkserver has the chunk any more, the tail is *lost*. It stays open, because a removed disk
may return. The file has the logged size meanwhile, and the first request to write gives it up.
"""

from collections.abc import Iterable
from typing import Any

from ...fs.errors import Code, TideError
from ...fs.messages.base import Request
from ...fs.messages.locks import SetLock
from ...fs.messages.meta import Link, Rename, Unlink
from ..state.paths import shown_file
from ..state.tables.catalog import Tables
from ..state.tables.tails import TailRecord
from .areas import FINAL, is_in_area
from .leases import NO_SESSION

RETRY_MS = 500
OF_NAMES_ONLY = (Unlink, Rename, Link)
"""The changes of a file that need neither its size nor its data."""


class TailGate:
    """The open tails under one leader."""

    def __init__(self, tables: Tables, lost: set[int] | None = None) -> None:
        self.open = tables.tails.open
        self.stuck: set[int] = set()
        """The tokens of the tails whose last recovery has failed."""
        self.lost = set() if lost is None else lost
        """The tokens of the tails whose last recovery has found the chunk lost."""
        self._tables = tables

    def mark_unrecovered(self, token: int, *, is_lost: bool) -> None:
        """Record that a recovery has left its tail open. The token must have no mark."""
        (self.lost if is_lost else self.stuck).add(token)

    def clear(self, token: int) -> None:
        """Forget the outcome of the last recovery of a tail."""
        self.stuck.discard(token)
        self.lost.discard(token)

    def of_read(
        self, session: int, inodes: Iterable[int], *, needs_size: bool, writes: bool = False
    ) -> list[TailRecord]:
        """The tails that obstruct a read. A listing or a lookup does not need the size: Linux locks
        the directory during that call, so its wait would delay the other files. ``writes``: the
        answer permits a change of the data."""
        tails = (self.open[inode] for inode in inodes if inode in self.open)
        return [
            tail
            for tail in tails
            if tail.session != session and (needs_size or tail.token not in self.stuck)
            if writes or tail.token not in self.lost
        ]

    def of_change(
        self, session: int, change: Request[Any], inodes: Iterable[int], *, of_all: bool
    ) -> list[TailRecord]:
        """The tails that obstruct a change of these inodes. ``of_all``: it has an
        area. The leader's other changes, such as the recovery, do not depend on sizes."""
        if of_all:
            return [
                tail
                for tail in self.open.values()
                if tail.token not in self.stuck or isinstance(change, FINAL)
                if tail.token not in self.lost and is_in_area(self._tables, change, tail.inode)
            ]
        if session == NO_SESSION:
            return []
        needs_size = not isinstance(change, OF_NAMES_ONLY)
        writes = needs_size and not isinstance(change, SetLock)
        return self.of_read(session, inodes, needs_size=needs_size, writes=writes)

    def check_not_stuck(
        self, tails: Iterable[TailRecord], *, code: Code = Code.BUSY, with_path: bool = False
    ) -> None:
        """Raise an error for a stuck tail, so that its request holds nothing while it waits."""
        for tail in tails:
            if tail.token in self.stuck:
                file = shown_file(self._tables, tail.inode) if with_path else ""
                raise TideError(code, stuck_reason(tail, file), delay_ms=RETRY_MS)


def stuck_reason(tail: TailRecord, file: str = "") -> str:
    return (
        f"the size of {file or f'inode {tail.inode}'} is unknown: its writer has gone, and no"
        f" chunkserver with chunk {tail.handle:016x} answers. Start those chunkservers; `tidefs"
        " status` lists them, and the file"
    )
