"""Transfers whole files between containers and servers.

A file is fetched in pieces, several at a time, and all must be of one version: if the file changes
meanwhile, `fetch.py` catches up. A changed container is *published*. Its data is written to an
unnamed staging file through the ordinary write path; then one entry of the operation log moves the
data to the target file, replacing its contents. Data that fits into the inode is sent with that
entry.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress

import msgspec
import trio

from ...fs.attributes import Attributes
from ...fs.codec import Buffer, convert
from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.limits import CHUNK_BYTES, CONTAINER_PIECES_IN_FLIGHT, INLINE_MAX_BYTES, SPARSE_MIN_BYTES
from ...fs.messages.meta import (
    CreateUnnamed,
    GetReply,
    Node,
    Publish,
    StoredReply,
)
from ..cache.intervals import IntervalSet, Range
from ..file_io.backend import chunk_runs
from ..file_io.file import File
from ..servers.future import Future
from ..servers.inflight import UnansweredError
from ..vfs.core import Core
from .checksums import CHECKSUM_END, checksum_of, is_zeros, pieces
from .container import Container, checksum_read, exactly
from .delta.bases import Bases
from .delta.matching import RemoteFile, find_version
from .delta.receive import DeltaReceiver, without_holes
from .delta.send import DeltaSender

log = logging.getLogger(__name__)

SOURCE_MODE = 0o600

_LOST = frozenset({Code.SESSION_EXPIRED, Code.STALE_HANDLE})
"""Errors that mean that the session has expired, and the staging file with it: start again."""

OnChecksum = Callable[[Container, int], None]


class InDoubtError(TideError):
    """The session expired before the reply to a change, and its outcome cannot be determined."""


class Transfers:
    """Transfers all files of a mount."""

    def __init__(self, core: Core, bases: Bases) -> None:
        self._sender = DeltaSender(core, bases)
        self._receiver = DeltaReceiver(core.backend, bases)
        self._backend = core.backend
        self._attributes = core.metadata.attributes
        self._files = core.files
        self._open_files = core.open_files
        self._reader = core.reader
        self._writer = core.writer

    # --- fetching

    async def fetch(self, file: File, container: Container, sums: dict[Range, int]) -> int:
        """Fetch a file into a container, and return the checksum. The caller must check that the
        file did not change meanwhile. ``sums`` has the checksum of each fetched piece: passing it
        again resumes an interrupted fetch."""
        size = file.server_size
        whole = [(0, size)]
        is_large = size > min(CHUNK_BYTES, SPARSE_MIN_BYTES)
        stored = await self.stored(file, size) if is_large else whole
        remaining = await self._receiver.fill(file, container, stored)
        todo = [piece for piece in pieces(remaining) if piece not in sums]

        async def fetch_piece(piece: Range) -> None:
            buffers = await self._reader.fetch(file, *piece)
            container.put(piece[0], buffers)
            sums[piece] = checksum_of(piece[0], buffers)

        await each(fetch_piece, todo, CONTAINER_PIECES_IN_FLIGHT)
        container.resize(size)
        # ``sums`` covers neither holes nor ranges from a basis; with those, the file is read again.
        if remaining == whole:
            return sum(sums[piece] for piece in pieces(whole)) % CHECKSUM_END
        container.fill()
        return await checksum_read(container)

    async def stored(self, file: File, size: int) -> list[Range]:
        """The ranges of a large file that are not holes."""
        if file.inline is None:
            await self._reader.fetch(file, 0, 1)  # finds out whether the data is inline
        if file.inline:
            return [(0, min(size, INLINE_MAX_BYTES))]
        chunks = [
            (first * CHUNK_BYTES, min(size, (first + count) * CHUNK_BYTES))
            for first, count in await chunk_runs(self._backend, file)
        ]
        return await without_holes(self._backend, file, list(IntervalSet(chunks)))

    # --- publishing

    async def publish(
        self,
        file: File,
        container: Container,
        on_checksum: OnChecksum,
        *,
        base: int = 0,
        sync: bool,
    ) -> tuple[Node, int | None]:
        """Replace a file's contents with those of the container. Return the reply, and the checksum
        if it is known. Nothing may write to the container meanwhile.

        ``on_checksum``: called with the checksum before each request that changes the file.
        ``base``: replace only that data version, otherwise LAYOUT_CHANGED; 0: any version.
        ``sync``: sync the data first. InDoubtError: the new contents may have been published.
        """
        retry = self._backend.retry()
        losses = file.lock_losses
        known = file.version
        in_doubt: InDoubtError | None = None
        while True:
            session = self._backend.meta.session
            locked_in = self._backend.session_for(file)
            try:
                request = Publish(
                    file.inode, 0, container.size, container.mtime_ns, base, container.written_ns
                )
                if container.data.end <= INLINE_MAX_BYTES:
                    return await self._publish_inline(request, container, on_checksum, locked_in)
                return await self._publish_chunks(
                    file, request, container, on_checksum, locked_in, sync
                )
            except TideError as error:
                if in_doubt is not None and error.code is Code.LAYOUT_CHANGED:
                    # The earlier attempt may have made that version, so it proves no conflict.
                    raise in_doubt from None
                # Without a new session, no expiry has caused the error, so it is final.
                if error.code not in _LOST or session == self._backend.meta.session:
                    raise
                if file.lock_losses != losses:
                    raise  # the lock for these changes is lost
                if isinstance(error, InDoubtError):
                    # A later version may have replaced these contents: they must not reappear.
                    in_doubt = error
                    base = base or known
                await retry.pause(error)

    async def _replace(
        self, request: Publish, payload: Sequence[Buffer], session: int | None
    ) -> Node:
        """Send a Publish. If the session ends before the reply, ask the servers for that reply."""
        meta = self._backend.meta
        try:
            return await meta.call(request, payload, session=session)
        except UnansweredError as error:
            if error.code is not Code.SESSION_EXPIRED:
                raise
            stored = StoredReply(is_known=False)
            with suppress(TideError):
                stored = await meta.call(GetReply(*error.mutation))
            if not stored.is_known:
                raise InDoubtError(error.code, error.detail, data=error.data) from error
            if stored.fields is None:
                raise
            return convert(Node, stored.fields)

    async def _publish_inline(
        self, request: Publish, container: Container, on_checksum: OnChecksum, session: int | None
    ) -> tuple[Node, int]:
        content = await exactly(container, 0, container.data.end)
        payload = [content] if content else ()
        checksum = checksum_of(0, [content]) if container.size else 0
        is_all = len(content) == container.size
        on_checksum(container, checksum if is_all else await checksum_read(container))
        return await self._replace(request, payload, session), checksum

    async def _publish_chunks(
        self,
        file: File,
        request: Publish,
        container: Container,
        on_checksum: OnChecksum,
        session: int | None,
        sync: bool,
    ) -> tuple[Node, int | None]:
        source, total = await self.stage(container, request.inode, sync=sync)
        try:
            on_checksum(container, total)
            request = msgspec.structs.replace(request, source=source.inode)
            reply = await self._replace(request, (), session)
            # The chunks now belong to the file, whose fsync(2) must detect a loss of their data.
            file.writes.unsynced.inherit(*source.writes.unsynced.export())
        finally:
            await self.drop(source)
        return reply, total

    async def stage(self, container: Container, beside: int, *, sync: bool) -> tuple[File, int]:
        """Write a container to an unnamed file that can be the source of a Publish. Return the
        file, which the caller must ``drop``, and the checksum. ``beside``: an inode in the
        same volume."""
        source, remaining = await self.begin(container, beside)
        try:
            total = await self.write(container, source, remaining)
            # ``write`` has not read the ranges that it had no need to send.
            if remaining != [(0, container.size)]:
                total = await checksum_read(container)
            # The Publish moves only the data that the servers have.
            await self._writer.flush(source, sync=sync)
        except BaseException:
            await self.drop(source)
            raise
        return source, total

    async def begin(
        self, container: Container, beside: int, basis: int = 0
    ) -> tuple[File, list[Range]]:
        """Create the staging file for a container. Return it with the ranges that remain
        unwritten. ``basis``: see ``DeltaSender.fill``."""
        source = await self._create(container, beside)
        try:
            return source, list(IntervalSet(await self._sender.fill(container, source, basis)))
        except BaseException:
            await self.drop(source)
            raise

    async def begin_append(
        self, container: Container, remote: Attributes, *, has_basis: bool
    ) -> tuple[File, list[Range]] | None:
        """Like ``begin``, for data that follows a remote version: see ``DeltaSender.extend``. None
        if the chunkservers do not copy that version; raises LAYOUT_CHANGED if it is outdated."""
        if remote.size <= INLINE_MAX_BYTES:
            return None
        basis: Future[RemoteFile] = Future()

        async def find() -> None:
            try:
                basis.resolve(await find_version(self._backend, remote))
            except TideError as error:
                basis.resolve(error)

        self._backend.nursery.start_soon(find)  # in the round trip of the creation
        async with AsyncExitStack() as unused:
            source = await self._create(container, remote.inode)
            unused.push_async_callback(self.drop, source)
            prefix = await basis
            try:
                remaining = await self._sender.extend(
                    container, source, prefix, has_basis=has_basis
                )
            except TideError as error:
                log.info("inode %d is not sent as an append: %s", container.inode, error)
                return None
            unused.pop_all()
        return source, remaining

    async def _create(self, container: Container, beside: int) -> File:
        known = self._attributes.peek(container.inode)  # the data is charged to the file's owner
        uid, gid = (0, 0) if known is None else (known.attributes.uid, known.attributes.gid)
        made = await self._backend.meta.call(CreateUnnamed(beside, SOURCE_MODE, uid, gid, 0, False))
        return self._open_files.open_created(made.attributes)

    async def write(
        self,
        container: Container,
        source: File,
        ranges: list[Range],
        overwrites: IntervalSet | None = None,
    ) -> int:
        """Write ranges to the staging file, and return the sum of their checksums. Pieces of zeros
        stay holes, unless they intersect ``overwrites``, where the staging file has other data."""
        total = 0
        for start, end in pieces(ranges):
            piece = await exactly(container, start, end)
            total += checksum_of(start, [piece])
            if is_zeros(piece) and not (overwrites and overwrites.intersects(start, end)):
                continue
            # Without this wait, the whole file would pile up in memory as dirty data.
            if not self._writer.has_space(source, end - start):
                await self._writer.wait_space(source, end - start)
            source.write(start, piece, self._backend.clock.wall_ns())
            self._writer.written(source, start)
        return total % CHECKSUM_END

    async def drop(self, source: File) -> None:
        """Close a staging file that is empty, or whose upload has ended. This does not wait for a
        slow or broken link."""
        # Shielded, because a cancelled upload must release its staging file too.
        with trio.CancelScope(shield=True):
            if source.has_uncommitted:
                await self._writer.abandon(source)
        self._open_files.released(source)
        self._files.forget(source.inode)
