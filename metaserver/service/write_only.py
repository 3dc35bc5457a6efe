"""Files that a limited client may write but not read.

A client copies the inline bytes of a file into its first chunk when the file outgrows the inode.
Such a client must not get these bytes. So the leader moves them into a chunk before it answers.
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
"""The session of the reservations. That of copy-on-write is -1."""


class _InlineBytesError(Exception):
    """The answer would contain bytes of the file."""


class WriteOnlyFiles:
    """Those of one leader."""

    def __init__(self, leader: Leader) -> None:
        self._state = leader.state
        self._driver = leader.driver
        self._chunks = leader.chunks
        self._coherence = leader.coherence
        self._moving = trio.Lock()

    async def answer(
        self, request: Open | GetContent, session: int, checked: Callable[[], Answer]
    ) -> Answer:
        """The result of ``checked``, at a moment when it has no payload."""

        def without_bytes() -> Answer:
            if content(self._state, request.inode, request.known_data_version).payload:
                raise _InlineBytesError
            return checked()

        for _ in range(ATTEMPTS):
            try:
                found = self._coherence.read(session, request, without_bytes)
                return found if isinstance(found, Answer) else await found
            except _InlineBytesError:
                await self._move_to_chunk(request.inode, session)
        raise TideError(Code.UNAVAILABLE, f"inode {request.inode} is changed again and again")

    async def _move_to_chunk(self, inode: int, session: int) -> None:
        """Nothing happens if the file is changed meanwhile. UNAVAILABLE, NO_SPACE, OVER_QUOTA."""
        chunks = self._chunks
        await chunks.wait_settled()
        async with self._moving:
            attributes, inline = self._state.content(inode)
            if not inline:
                return
            handle, volume = chunks.handles.take(), self._state.volume_of(inode).root
            reservation = chunks.reservations.reserve(MOVER, inode, 0, handle, volume)
            try:
                grant = chunks.grants.place_fresh(reservation)
                write = WriteChunk(handle, grant.version, 0, True, 0, [], sync=True)
                for server in grant.servers:
                    await self._write(server, write, inline)
                written = NewChunk(0, handle, grant.version)
                base, mtime_ns = attributes.data_version, attributes.mtime_ns
                await self._commit(Commit(inode, 0, mtime_ns, [], [written], base, False), session)
                chunks.committed(written)
            except TideError as error:
                if error.code is not Code.LAYOUT_CHANGED:
                    raise
            finally:
                chunks.give_back(handle, MOVER)

    async def _write(self, server: int, request: WriteChunk, data: bytes) -> None:
        peer = self._chunks.connections.get(server)
        try:
            if peer is None:
                raise TideError(Code.DISCONNECTED, "it is down")
            await peer.call(request, payload=[data], timeout_ms=CALL_TIMEOUT_MS)
        except TideError as error:
            code = Code.NO_SPACE if error.code is Code.NO_SPACE else Code.UNAVAILABLE
            raise TideError(code, f"chunkserver {server:016x}: {error}") from None

    async def _commit(self, commit: Commit, session: int) -> None:
        """As a change of the session that asks: it learns the result from the answer."""
        pending = self._coherence.begin(session, commit)
        try:
            await self._coherence.wait_free(pending)
            self._chunks.check_commit(MOVER, commit)
            if self._state.attributes(commit.inode).mtime_ns != commit.mtime_ns:
                raise TideError(Code.LAYOUT_CHANGED, f"inode {commit.inode} has another mtime")
            self._coherence.proposed(pending)  # at once: no other task runs before ``perform``
            await self._driver.perform(commit)
        finally:
            self._coherence.end(pending)
