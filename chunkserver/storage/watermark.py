"""The watermark: tells the next process how far the journal reached when this one was killed.

A write is acknowledged while its journal record is only in the page cache. If the write-back of
that page fails and the page is evicted, the journal ends earlier without any trace, and the chunk
has old data with a matching checksum. Linux need not report the error to a later process
(``File.check_write_back``), and a number in another file could be lost in the same way.

The number is therefore stored as the *length* of an empty, sparse file. A length is metadata: ext4,
XFS and Btrfs become unavailable if they cannot log metadata, and do not drop it silently (Rebello
et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020). They must then be mounted
again, which counts as a power loss. The watermark is never synced, and means nothing after one.
"""

import logging

from ...fs.errors import TideError
from ...fs.ports.disk import Disk, File

WATERMARK = "watermark"
MODULUS = 1 << 24
"""Keeps the file short. A journal never has this many records that are not obsolete."""

log = logging.getLogger(__name__)


class Watermark:
    """The number of the newest journal record whose write may have been acknowledged unsynced."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._file: File | None = None

    def open(self, lowest: int) -> int | None:
        """Return the stored number, which is at least ``lowest``; None if there is none."""
        try:
            existed = self._disk.exists(WATERMARK)
            self._file = self._disk.open(WATERMARK, create=True)
            return lowest + (self._file.size() - lowest) % MODULUS if existed else None
        except TideError as error:
            log.warning(
                "`%s` cannot be opened, so each start assumes a crash: %s", WATERMARK, error
            )
            return None

    def set(self, sequence: int) -> None:
        """Store a number."""
        if self._file is not None:
            self._file.truncate(sequence % MODULUS)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
