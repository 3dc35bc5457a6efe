"""Writes zeros ahead of the appends to a preallocated file, so that its syncs are cheap.

Blocks that were allocated and never written are marked as such in the metadata of the file system
("unwritten extents" of ext4 and XFS). The first sync after a write to them must commit this
metadata, too. With zeros written ahead, that happens once for a piece and not for each record. The
zeros change nothing that can be read.
"""

import contextlib

from ..errors import TideError
from ..limits import KIB
from .disk import File

PIECE = memoryview(bytes(192 * KIB))
"""The zeros of one write: few enough that their sync needs no thread (`disk_real.py`)."""
SMALL_BYTES = 32 * KIB
"""No zeros are written for a larger record, because they would cost more than they save."""


class ZerosAhead:
    """Writes zeros ahead in one append-only ``file``. Create a new instance after a truncation."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._filled = 0
        """All blocks up to this offset have been written."""

    def appending(self, end: int, length: int, allocated_bytes: int) -> None:
        """Prepare to append ``length`` bytes at ``end``, the end of the content. The file is
        allocated up to ``allocated_bytes``."""
        if length <= SMALL_BYTES and end + length > self._filled:
            zeros = PIECE[: max(allocated_bytes - end, 0)]
            # the record's own write may fit, or reports the error
            with contextlib.suppress(TideError):
                self._file.write(end, [zeros])
            self._filled = end + len(zeros)
