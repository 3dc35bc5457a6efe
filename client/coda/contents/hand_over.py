"""The link goes: this machine keeps what the modification log has not sent yet.

While there are servers, changes are made here first, and are in memory until the servers have them
(`client/modlog/reintegrate.py`). When this machine begins to answer itself, they move into its log
of changes, and the bytes of files into containers that only this machine has. That is one step:
nothing else runs meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence

from ....fs.attributes import Attributes
from ....fs.errors import TideError
from ....fs.messages.meta import Publish
from ...modlog.log import Record
from ...vfs.core import Core
from ...vfs.local_servers import LocalServers
from ...wholefile.container import Container, checksum_of_all
from ...wholefile.store import Containers

log = logging.getLogger(__name__)


class HandOver:
    """That of one mount: implements ``WriteBack``."""

    def __init__(self, core: Core, local: LocalServers, containers: Containers) -> None:
        self._local = local
        self._containers = containers
        self._reintegrator = core.reintegrator
        self._deferred_writes = core.deferred_writes
        self._metadata = core.metadata
        core.reintegrator.accepted = self._accepted
        if local.emulates:
            core.reintegrator.hand_over()

    def _accepted(self, records: Sequence[Record]) -> None:
        """The servers have carried out changes as predicted."""
        for record in records:
            self._local.learn(record.whole_file_request, record.reply)

    def go_on(self, guessed: Iterable[int]) -> None:
        for directory in guessed:
            self._metadata.forget_names(directory)
        self._reintegrator.go_on()

    def hand_over(self) -> None:
        records, sent, stopped = self._reintegrator.hand_over()
        if records:
            kept = self._protect(records)
            known = self._local.take_over(records, sent)
            self._metadata.forget(list(known))
            for container in kept:
                self._keep(container, known.get(container.inode))
            for record in records:
                if record.file is not None:
                    self._deferred_writes.hand_over(record.file, stopped)
        touched = {seen.inode for record in records for seen in record.after}
        for container in self._containers.unsent():
            if container.inode not in touched:
                self._containers.sent(container)
            elif not container.changed:  # an earlier version, for those who have it open
                self._containers.settle(container, 0, None)

    def _protect(self, records: Sequence[Record]) -> list[Container]:
        """The newest containers of the files whose bytes were changed. They count as open. If this
        process ends in the middle of this, they are found again."""
        # The last change of a file's bytes is the one that counts.
        written = {one.after[0].inode: one for one in records if _has_bytes(one)}
        links = {seen.inode: seen.links for record in records for seen in record.after}
        kept = []
        for inode, record in written.items():
            try:
                container = self._newest(record, is_wanted=links[inode] > 0)
                if container is not None:
                    self._containers.protect(container)
                    kept.append(container)
            except TideError as error:  # of this machine's disk
                log.error("what was written to inode %d is lost: %s", inode, error)
                self._metadata.not_as_believed([inode], error)
        return kept

    def _newest(self, record: Record, *, is_wanted: bool) -> Container | None:
        """The container with the bytes of a change, or with newer ones. If it was deleted to make
        room, the modification log has the bytes, too."""
        after = record.after[0]
        container = self._containers.newest(after.inode)
        if container is not None and (container.changed or container.version == after.data_version):
            self._containers.enter(container)
            return container
        if not is_wanted:
            return None
        content = record.payload if record.file is None else record.file.get(0, after.size)
        container = self._containers.make(after.inode, after.data_version)
        if content:
            container.put(0, [content])
        container.checksum = checksum_of_all(content)
        self._containers.prefer(container)
        return container

    def _keep(self, container: Container, known: Attributes | None) -> None:
        """A container has bytes of a file that no server has."""
        if known is None:
            self._containers.settle(container, 0, None)
        elif container.changed:  # somebody writes to it
            self._containers.rebase(container, known)
        else:
            self._containers.settle(container, known.data_version, container.checksum)
        self._containers.leave(container)


def _has_bytes(record: Record) -> bool:
    return isinstance(record.whole_file_request, Publish)
