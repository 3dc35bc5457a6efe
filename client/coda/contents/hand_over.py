"""Moves the unsent write-back log to the offline log when the mount goes offline.

A connected mount applies changes locally first, and holds them in memory until the servers have
them (`client/modlog/write_back.py`). When emulation starts, the changes move to the offline log,
and file data moves to local-only containers. The transfer is atomic: no other task runs meanwhile.
"""

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress

from ....fs.attributes import Attributes
from ....fs.errors import TideError
from ...modlog.log import Record
from ...vfs.core import Core
from ...wholefile.checksums import checksum_of_all
from ...wholefile.container import Container
from ...wholefile.seals import seal_at_once
from ...wholefile.store import Containers
from ..disconnected.in_flight import last_writes
from ..disconnected.servers import DisconnectableServers

log = logging.getLogger(__name__)


class HandOver:
    """Suspends and resumes the write-back of one mount."""

    def __init__(self, core: Core, local: DisconnectableServers, containers: Containers) -> None:
        self._log_writer = local.log_writer
        self._containers = containers
        self._index = containers.index
        self._container_files = containers.files
        self._write_back = core.write_back
        self._deferred_writes = core.deferred_writes
        self._metadata = core.metadata
        self._closes = core.closes
        assert core.journal is not None
        self._journal = core.journal
        self._changes = core.changes
        self._nursery = core.nursery
        if local.emulates:
            core.write_back.hand_over()

    def resume(self, guessed: Iterable[int]) -> None:
        for directory in guessed:
            self._metadata.forget_names(directory)
        self._write_back.resume()

    def hand_over(self) -> None:
        records, sent, stopped = self._write_back.hand_over()
        if records:
            kept = self._protect(records)
            known = self._log_writer.take_over(records, sent, self._journal.id)
            self._metadata.forget(list(known))
            for container in kept:
                self._keep(container, known.get(container.inode))
            for record in records:
                if record.file is not None:
                    self._deferred_writes.hand_over(record.file, stopped)
            self._journal.hand_over()
            self._nursery.start_soon(self._erase_journal, self._changes.taken)
        written = last_writes(records)
        for container in list(self._index.unsent):
            if container.inode not in written:
                self._containers.sent(container)
            elif not container.changed:  # an older version that is still open
                self._containers.settle(container, 0, None)
        if self._closes is not None:
            self._closes.all_closed(self._write_back.take_closes())

    async def _erase_journal(self, taken: int) -> None:
        """The changes may have been on stable storage in the journal."""
        with suppress(TideError):  # the next batch erases it
            await self._log_writer.sync()
            if self._changes.taken == taken:
                self._journal.sent()
                self._journal.erase()

    def _protect(self, records: Sequence[Record]) -> list[Container]:
        """Open and protect the newest containers of the written files, so that they are recovered
        if the process dies during the transfer."""
        links = {seen.inode: seen.links for record in records for seen in record.after}
        kept = []
        for inode, record in last_writes(records).items():
            try:
                container = self._newest(record, is_wanted=links[inode] > 0)
                if container is not None:
                    self._container_files.protect(container, seal=seal_at_once(container))
                    kept.append(container)
            except TideError as error:  # a local disk error
                log.error("the writes to inode %d are lost: %s", inode, error)
                self._metadata.mispredicted([inode], error)
        return kept

    def _newest(self, record: Record, *, is_wanted: bool) -> Container | None:
        """The container with the data of a change, or newer data. One that is evicted or in doubt
        is rebuilt from the write-back log."""
        after = record.result
        container = self._containers.newest(after.inode)
        if container is not None and (
            container.changed
            or (container.version == after.data_version and container.file.is_sound())
        ):
            self._containers.enter(container)
            return container
        if not is_wanted:
            return None
        content = record.payload if record.file is None else record.file.data.get(0, after.size)
        container = self._containers.make(after.inode, after.data_version)
        if content:
            container.put(0, [content])
        container.checksum = checksum_of_all(content)
        self._containers.prefer(container)
        return container

    def _keep(self, container: Container, known: Attributes | None) -> None:
        """Retain a container whose data is not on the servers."""
        if known is None:
            self._containers.settle(container, 0, None)
        elif container.changed:  # it is being written
            self._containers.rebase(container, known.data_version, known.size)
        else:
            self._containers.settle(container, known.data_version, container.checksum)
        self._containers.leave(container)
