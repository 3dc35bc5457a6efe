"""Serves files that a limited client may write but not read.

A client copies the inline data of a file into its first chunk when the file outgrows the inode. A
write-only client must not receive that data, so the leader moves it into a chunk before replying.
"""

from collections.abc import Callable

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import CALL_TIMEOUT_MS
from ...fs.messages.chunk import WriteChunk
from ...fs.messages.meta import Commit, GetContent, NewChunk, Open
from ..chunks.write_grants import ATTEMPTS
from ..state.read_requests import Answer, content
from .leader import Leader

MOVER = -2
"""The pseudo-session of these reservations. Copy-on-write uses -1."""


class _InlineDataError(Exception):
    """The reply would contain data of the file."""


class WriteOnlyFiles:
    """Serves write-only files under one leader."""

    def __init__(self, leader: Leader) -> None:
        self._state = leader.state
        self._driver = leader.driver
        self._chunks = leader.chunks
        self._connections = leader.chunks.connections
        self._handles = leader.chunks.handles
        self._reservations = leader.chunks.reservations
        self._grants = leader.chunks.grants
        self._coherence = leader.coherence
        self._moving = trio.Lock()

    async def answer(
        self, request: Open | GetContent, session: int, checked: Callable[[], Answer]
    ) -> Answer:
        """The result of ``checked``, at a moment when it has no payload."""

        def without_data() -> Answer:
            if content(self._state, request.inode, request.known_data_version).payload:
                raise _InlineDataError
            return checked()

        for _ in range(ATTEMPTS):
            try:
                found = self._coherence.read(session, request, without_data)
                return found if isinstance(found, Answer) else await found
            except _InlineDataError:
                await self._move_to_chunk(request.inode, session)
        raise TideError(Code.UNAVAILABLE, f"inode {request.inode} keeps changing: try again")

    async def _move_to_chunk(self, inode: int, session: int) -> None:
        """Move the inline data into a chunk, unless the file changes meanwhile. Raises UNAVAILABLE,
        NO_SPACE or OVER_QUOTA."""
        await self._chunks.wait_settled()
        async with self._moving:
            attributes, inline = self._state.content(inode)
            if not inline:
                return
            handle = self._handles.take()
            volume = self._state.volume_of(inode).root
            reservation = self._reservations.reserve(MOVER, inode, 0, handle, volume)
            try:
                grant = self._grants.place_fresh(reservation)
                write = WriteChunk(handle, grant.version, 0, True, 0, [], sync=True)
                for server in grant.servers:
                    await self._write(server, write, inline)
                written = NewChunk(0, handle, grant.version)
                base = attributes.data_version
                mtime_ns = attributes.mtime_ns
                await self._commit(Commit(inode, 0, mtime_ns, [], [written], base, False), session)
                self._chunks.committed(written)
            except TideError as error:
                if error.code is not Code.LAYOUT_CHANGED:
                    raise
            finally:
                self._chunks.release(handle, MOVER)

    async def _write(self, server: int, request: WriteChunk, data: bytes) -> None:
        peer = self._connections.get(server)
        try:
            if peer is None:
                raise TideError(Code.DISCONNECTED, "it is down")
            await peer.call(request, payload=[data], timeout_ms=CALL_TIMEOUT_MS)
        except TideError as error:
            code = Code.NO_SPACE if error.code is Code.NO_SPACE else Code.UNAVAILABLE
            raise TideError(code, f"chunkserver {server:016x}: {error}") from None

    async def _commit(self, commit: Commit, session: int) -> None:
        """Commit as a change of the requesting session, which learns the result from the reply."""
        with self._coherence.changing(session, commit) as pending:
            await self._coherence.wait_free(pending)
            self._chunks.check_commit(MOVER, commit)
            if self._state.attributes(commit.inode).mtime_ns != commit.mtime_ns:
                raise TideError(Code.LAYOUT_CHANGED, f"inode {commit.inode} has another mtime")
            self._coherence.proposed(pending)  # no other task runs between this and ``perform``
            await self._driver.perform(commit)
