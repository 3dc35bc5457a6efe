"""Records on disk where the tail of a container is being appended to the remote file.

A container that was written offline survives a crash. If the crash comes while its tail is sent,
the next mount needs the position to tell whether the tail has arrived. Each record is an empty
file, ``sent/INODE.VERSION.OFFSET.LENGTH``.
"""

from __future__ import annotations

import logging

from ....fs.errors import TideError
from ....fs.ports.disk import Disk
from ...wholefile.container import Container
from ...wholefile.paths import SENT_TAILS, parts_of, path_of
from ..disconnected.records import Extent

log = logging.getLogger(__name__)


class SentTails:
    """The records in one cache directory."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._paths: dict[Container, str] = {}

    async def record(self, container: Container, extent: Extent) -> None:
        """Put a record on stable storage. A disk error is only logged, because it must not prevent
        sending the only copy of the data."""
        self.remove(container)
        path = path_of(f"{SENT_TAILS}/", (container.inode, container.version, *extent))
        try:
            self._disk.make_directory(SENT_TAILS)
            self._disk.open(path, create=True).close()
            self._paths[container] = path
            for directory in (SENT_TAILS, ""):  # it may be new
                await self._disk.sync_directory(directory)
        except TideError as error:
            log.warning(
                "inode %d: cannot record the offset of an append: %s", container.inode, error
            )

    def remove(self, container: Container) -> None:
        """Delete the record of a container, if there is one."""
        if (path := self._paths.pop(container, None)) is not None:
            self._delete(path)

    def load(self) -> dict[tuple[int, int], Extent]:
        """The records of an earlier mount, by inode and data version."""
        names = self._disk.names(SENT_TAILS) if self._disk.exists(SENT_TAILS) else ()
        records = (parts for parts in map(parts_of, names) if len(parts) == 4)
        return {(inode, version): Extent(at, length) for inode, version, at, length in records}

    def clear(self) -> None:
        """Delete the records of an earlier mount."""
        if self._disk.exists(SENT_TAILS):
            self._delete(SENT_TAILS)

    def _delete(self, path: str) -> None:
        try:
            self._disk.remove(path)
        except TideError as error:
            log.warning("cannot delete %s in the cache directory: %s", path, error)
