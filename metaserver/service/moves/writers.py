"""Finds the clients whose programs would fail or lose data if a volume moved to another cluster.

A file that is open for writing, a lock and a mount's root stay bound to this cluster. Each such use
is a *blocker*, for which the move waits unless it is forced.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from ....fs.errors import TideError
from ....fs.limits import MOVE_POLL_MS, MOVE_QUIET_MS
from ....fs.messages.referrals import Blocker, ListWriters, Use, Writers
from ....fs.rpc.peer import Peer
from ...sessions.open_files import OpenFiles
from ...sessions.session_manager import SessionConnections
from ...state.machine import State
from ...state.operations.moves import locks_in
from ...state.volume_rules import volume_of


class WriterSearch:
    """Asks each client for its uses of a volume, because only the client knows which files it has
    opened under a lease, and whether for writing. If a client does not answer, each file that the
    leader knows it to have open is a blocker. A volume is identified by its root inode."""

    def __init__(
        self, state: State, open_files: OpenFiles, connections: SessionConnections
    ) -> None:
        self._tables = state.tables
        self._open_files = open_files
        self._connections = connections
        self._last_opens: dict[int, dict[int, tuple[int, float]]] = {}
        """By watched volume and session: the file that was last opened for reading, and when."""

    @contextmanager
    def watching(self, volume: int) -> Iterator[None]:
        """Notice the programs that read one file after the other, as tar(1) does. Such a program
        often has no file open, and the kernel can list a directory without an OPENDIR."""
        self._last_opens[volume] = {}
        try:
            yield
        finally:
            del self._last_opens[volume]

    def note_open(self, volume: int, inode: int, peer: Peer) -> None:
        """Record that a client has opened a file for reading."""
        if volume in self._last_opens:
            session = self._connections.session_on(peer)
            self._last_opens[volume][session] = inode, trio.current_time()

    async def blockers(
        self, volume: int, *, leases_recalled: bool, counts_all_uses: bool = False
    ) -> list[Blocker]:
        """``leases_recalled``: no client has a write lease. Until then, buffered data and cached
        locks do not count, because a recall ends them. ``counts_all_uses``: readers, hoards and
        offline logs are blockers too."""
        tables = self._tables
        # A silent session has lost its lease, but retains its open files and locks for a while.
        records = [
            *tables.sessions.all(),
            *(silent.record for silent in tables.sessions.silent.all()),
        ]
        owners = {record.session: (record.host, record.pid) for record in records}
        request = ListWriters(volume) if counts_all_uses else ListWriters()
        uses: set[tuple[int, Use, int]] = set()

        async def ask(session: int) -> None:
            if (reply := await self._reply_of(session, request)) is None:
                found = [(Use.OPEN, inode) for inode in self._open_files.of(session)]
            else:
                found = self._uses_in(reply, request, leases_recalled=leases_recalled)
            if counts_all_uses:
                found += self._known_uses(session, volume)
            uses.update(
                (inode, use, session) for use, inode in found if volume_of(tables, inode) == volume
            )

        async with trio.open_nursery() as nursery:
            for session in owners:
                nursery.start_soon(ask, session)
        if leases_recalled:
            uses.update((inode, Use.LOCKED, session) for session, inode in locks_in(tables, volume))
        return [
            Blocker(use, inode, *owners.get(session, ("", 0)))
            for inode, use, session in sorted(uses)
        ]

    async def _reply_of(self, session: int, request: ListWriters) -> Writers | None:
        peer = self._connections.peer_of(session)
        try:
            return None if peer is None else await peer.call(request, timeout_ms=MOVE_POLL_MS)
        except TideError:
            return None

    def _uses_in(
        self, reply: Writers, request: ListWriters, *, leases_recalled: bool
    ) -> list[tuple[Use, int]]:
        written = [*reply.open, *reply.unsent] if leases_recalled else reply.open
        found = [(Use.MOUNTED, reply.root), *((Use.WRITING, inode) for inode in written)]
        if volume := request.volume:
            found += ((Use.READING, inode) for inode in reply.reading)
            for use, inode in ((Use.HOARDED, reply.hoarded), (Use.LOGGED, reply.logged)):
                if inode:
                    # The servers lack an inode that was created offline: name the volume's root.
                    is_known = volume_of(self._tables, inode) == volume
                    found.append((use, inode if is_known else volume))
        return found

    def _known_uses(self, session: int, volume: int) -> list[tuple[Use, int]]:
        """The uses that the leader knows without an answer of the client."""
        found = [
            (Use.LEASED, root) for root in self._tables.sessions.silent.leased_volumes(session)
        ]
        last = self._last_opens.get(volume, {}).get(session)
        if last is not None and trio.current_time() < last[1] + MOVE_QUIET_MS / 1000:
            found.append((Use.JUST_OPENED, last[0]))
        return found
