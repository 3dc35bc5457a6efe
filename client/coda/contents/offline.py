"""Publishes containers to the offline log."""

import logging
from contextlib import suppress

import trio

from ....fs.errors import TideError
from ...file_io.file import File
from ...vfs.core import Core
from ...wholefile import durability
from ...wholefile.checksums import Seal, checksum_of_all
from ...wholefile.container import Container
from ...wholefile.store import SMALL_BYTES, Containers
from ..disconnected.journal import SYNC_MS
from ..disconnected.servers import DisconnectableServers
from ..tree.records import Origin
from .attempts import RecordedAttempts

log = logging.getLogger(__name__)


class OfflinePublisher:
    """Logs a container as the contents of its file. The caller excludes other publications."""

    def __init__(
        self,
        core: Core,
        servers: DisconnectableServers,
        containers: Containers,
        attempts: RecordedAttempts,
    ) -> None:
        self._log_writer = servers.log_writer
        self._containers = containers
        self._container_files = containers.files
        self._unsent_appends = containers.unsent_appends
        self._attempts = attempts
        self._metadata = core.metadata

    def publish_at_once(self, file: File, container: Container) -> bool:
        """Log a small container synchronously: a task would cost more than the operation."""
        is_small = container.size <= SMALL_BYTES and self._unsent_appends.of(container) is None
        content = container.content() if is_small else None
        if content is None:
            return False
        container.fill()
        with suppress(TideError):  # the asynchronous path gets the error, and reports it
            return self._store(file, container, checksum_of_all(content))
        return False

    async def publish(self, file: File, container: Container, *, always: bool) -> bool:
        """Return whether the container was logged. ``always``: see
        ``LogWriter.store``."""
        container.fill()
        checksum = await self._unsent_appends.checksum(container)
        return self._store(file, container, checksum, always=always)

    def _store(
        self, file: File, container: Container, checksum: int, *, always: bool = False
    ) -> bool:
        if not container.kept:
            self._container_files.protect(container, seal=Seal(container.size, checksum))
        self._containers.end_rewrite(container)
        reply = self._log_writer.store(
            file.inode,
            container.size,
            container.data.bytes,
            container.mtime_ns,
            Origin(container.version, container.version_size),
            always=always,
            doubt=self._attempts.doubt(container),
            is_append=container.is_append,
            written_ns=container.written_ns,
        )
        if reply is None:
            return False
        self._metadata.absorb(reply.attributes, own=True, leased=True)
        self._containers.settle(container, reply.attributes.data_version, checksum)
        self._attempts.end(container)
        self._unsent_appends.forget(container)
        self._containers.prefer(container)
        return True

    async def keep_open_files(self) -> None:
        """Sync the files that stay open, forever, so that a restart can verify and log them."""
        writes: dict[Container, int] = {}
        while True:
            await trio.sleep(SYNC_MS / 1000)
            try:
                await durability.keep_open(self._containers)
                writes = await durability.seal_idle(self._containers, writes)
            except TideError as error:
                log.warning("files that are being written are not synced yet: %s", error)
