"""Sends a container to the servers: all of it, or only its appended data (`unsent_appends.py`)."""

from contextlib import AbstractAsyncContextManager, suppress
from typing import NamedTuple, Protocol

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import MERGED_MAX_BYTES
from ...fs.messages.meta import Node
from ..file_io.file import File
from ..servers.session import fenced
from ..vfs.core import Core
from .container import Container, exactly
from .copies import Copies
from .publish import FULL
from .transfer import InDoubtError
from .unsent_appends import AppendedData


class Attempts(Protocol):
    """Decides what becomes of an upload whose outcome is in doubt."""

    def begin(self, container: Container, base_size: int, append_at: int | None = None) -> None:
        """Called before the requests that change the file."""

    def seal(self, container: Container, checksum: int) -> None:
        """Called between ``begin`` and those requests, with the checksum of the container."""

    def end(self, container: Container) -> None:
        """Called when the outcome of a failed upload is known."""

    def append_lock(self, file: File) -> AbstractAsyncContextManager[None]:
        """Exclude other appenders while appended data is sent."""

    def append(self, upload: Upload, offset: int, piece: Buffer, mtime_ns: int) -> int:
        """Buffer appended data that is expected at ``offset``. Return its actual offset."""

    def append_failed(self, file: File, error: TideError) -> None:
        """Called when an append is in doubt. Raises InDoubtError if it will remain so."""


class UnrecordedAttempts:
    """Implements ``Attempts``: an append that is in doubt is reported as lost."""

    def __init__(self, core: Core) -> None:
        self._appender = core.locks.appender

    def begin(self, container: Container, base_size: int, append_at: int | None = None) -> None:
        pass

    def seal(self, container: Container, checksum: int) -> None:
        pass

    def end(self, container: Container) -> None:
        pass

    def append_lock(self, file: File) -> AbstractAsyncContextManager[None]:
        return self._appender.stopped(file, appends=True)

    def append(self, upload: Upload, offset: int, piece: Buffer, mtime_ns: int) -> int:
        if not upload.container.changed:  # it was abandoned meanwhile
            raise fenced(f"an append to inode {upload.file.inode}")
        return self._appender.write(upload.file, piece, mtime_ns)

    def append_failed(self, file: File, error: TideError) -> None:
        in_doubt = InDoubtError(Code.DEVICE_ERROR, f"an append is in doubt: {error}")
        file.report_loss(in_doubt)
        raise in_doubt from error


class Upload(NamedTuple):
    """What is to be sent. ``appended``: None if the contents are replaced."""

    file: File
    container: Container
    appended: AppendedData | None
    sync: bool


Replaced = tuple[Node, int | None]
"""The reply to a replacement of the contents, and their checksum if it is known."""


class Uploader:
    """The steps of an upload: ``prepare``, ``send``, and ``finish`` or ``failed``. The caller holds
    the container's ``write_lock`` throughout."""

    def __init__(self, core: Core, copies: Copies, attempts: Attempts) -> None:
        self._copies = copies
        self._containers = copies.containers
        self._unsent_appends = copies.containers.unsent_appends
        self._transfers = copies.transfers
        self._attempts = attempts
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._appender = core.locks.appender
        self._meta = core.meta
        self._leases = core.leases
        self._writer = core.writer
        self._clock = core.clock

    async def prepare(self, file: File, container: Container, *, sync: bool) -> Upload:
        """Send the earlier contents that are still in the write-back log."""
        appended = self._unsent_appends.of(container)
        # New contents are on stable storage before they replace the old ones, or their size.
        sync = sync or container.kept or appended is None
        await self._writer.store_deferred(file, None if container.size else 0)
        return Upload(file, container, appended, sync)

    async def send(self, upload: Upload, base: int) -> Replaced | None:
        """Change the remote file. None: data was appended."""
        if upload.appended is None:
            return await self._replace(upload.file, upload.container, base=base, sync=upload.sync)
        await self._send_appended(upload, upload.appended)
        return None

    async def finish(self, upload: Upload, replaced: Replaced | None) -> None:
        """Update the file cache with the result of ``send``."""
        container = upload.container
        if replaced is not None:
            reply, checksum = replaced
            self._unsent_appends.forget(container)
            self._metadata.absorb(reply.attributes, own=True)
            self._containers.settle(container, reply.attributes.data_version, checksum)
            self._containers.prefer(container)
        elif not container.version and container.openings:
            with suppress(TideError):  # the data has been sent
                await self._copies.switch_to_newest(upload.file, container)

    def failed(self, container: Container, error: TideError) -> None:
        """Record an error that ends the publication."""
        if isinstance(error, InDoubtError):  # it must not be applied twice
            self._containers.abandon(container, str(error))
        self._metadata.failed(container.inode, error)

    async def _send_appended(self, upload: Upload, appended: AppendedData) -> None:
        """Add the appended data to the remote file. If other clients have changed the file
        too, the container then has no version; otherwise it has the new one."""
        file = upload.file
        container = upload.container
        checksum = await self._unsent_appends.checksum(container)
        if file.lost is not None:
            await file.lost.over.wait()
        async with self._attempts.append_lock(file):
            session = self._meta.session
            await self._leases.acquire_write_lease(file)
            is_exclusive = (file.version, file.size) == (container.version, appended.start)
            at = file.size
            base = file.version
            self._attempts.begin(container, appended.start, at)
            self._attempts.seal(container, checksum)
            try:
                await self._write_appended(upload, appended.start, at)
                await self._writer.flush(file, sync=upload.sync)
            except BaseException as error:
                with trio.CancelScope(shield=True):
                    await self._writer.discard(file, min(at, file.server_size))
                if isinstance(error, TideError) and error.code in FULL:
                    # Only what was not committed remains to be appended.
                    version = file.version if is_exclusive else container.version
                    sent_bytes = max(0, file.server_size - at)
                    self._containers.rebase(container, version, appended.start + sent_bytes)
                    self._attempts.end(container)
                elif isinstance(error, TideError):
                    self._attempts.append_failed(file, error)
                raise
            # A reader may have recalled the lease.
            is_exclusive &= file.version == base + 1 or self._attributes.has_write_lease(file.inode)
            is_exclusive &= session == self._meta.session
            version = file.version if is_exclusive else 0
            self._containers.settle(container, version, checksum if is_exclusive else None)
            self._unsent_appends.forget(container)

    async def _write_appended(self, upload: Upload, begin: int, at: int) -> None:
        """Buffer the container's data after offset ``begin`` as writes to the file at ``at``.

        A commit between two writes leaves a partial append on the servers. So data of up to
        MERGED_MAX_BYTES takes one write.
        """
        container = upload.container
        for start in range(begin, container.size, MERGED_MAX_BYTES):
            stop = min(start + MERGED_MAX_BYTES, container.size)
            piece = await exactly(container, start, stop)
            if not self._writer.has_space(upload.file, len(piece)):
                await self._writer.wait_space(upload.file, len(piece))
            offset = at + start - begin
            mtime_ns = container.mtime_ns or self._clock.wall_ns()
            offset = self._attempts.append(upload, offset, piece, mtime_ns)
            self._writer.written(upload.file, offset)

    async def _replace(
        self, file: File, container: Container, *, base: int, sync: bool
    ) -> Replaced:
        """Replace the contents, serialised with appends as truncate(2) is. Otherwise appends would
        go to the old end."""
        if container.size and not base:
            replaced = await self._replace_nothing(file, container, sync=sync)
            if replaced is not None:
                return replaced
        async with self._appender.stopped(file):
            return await self._replace_now(file, container, base=base, sync=sync)

    async def _replace_nothing(
        self, file: File, container: Container, *, sync: bool
    ) -> Replaced | None:
        """Replace the contents of an empty file, which needs no append lock. None if it is not
        empty, or another client has changed it since."""
        async with file.writes.appending:
            cached = self._attributes.peek(file.inode)
            if cached is None or cached.attributes.size or self._appender.has_append_lock(file):
                return None
            version = cached.attributes.data_version
            try:
                return await self._replace_now(file, container, base=version, sync=sync)
            except TideError as error:
                if error.code is Code.LAYOUT_CHANGED:
                    return None
                raise

    async def _replace_now(
        self, file: File, container: Container, *, base: int, sync: bool
    ) -> Replaced:
        if not container.changed:  # it was abandoned during the wait for the append lock
            raise fenced(f"a write to inode {file.inode}")
        self._attempts.begin(container, container.version_size)
        ended = self._metadata.begin_change([file.inode])
        try:
            published = await self._transfers.publish(
                file, container, self._attempts.seal, base=base, sync=sync
            )
            self._metadata.absorb(published[0].attributes, own=True)  # before the next prediction
            return published
        finally:
            ended()
