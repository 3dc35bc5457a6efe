"""Zeros ahead of what is appended to a preallocated file, so that its syncs are cheap.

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
"""The zeros that are written at a time: so few that their sync needs no thread (`disk_real.py`)."""
SMALL_BYTES = 32 * KIB
"""Larger records go without: the zeros would cost more than they save."""


class ZerosAhead:
    """For one ``file`` that is appended to. After a truncation, begin with a new one."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._filled = 0
        """All blocks between the content and here were written."""

    def appending(self, end: int, length: int, allocated_bytes: int) -> None:
        """``length`` bytes are about to be written at ``end``, and nothing is behind that. The file
        was allocated up to ``allocated_bytes``."""
        if length <= SMALL_BYTES and end + length > self._filled:
            zeros = PIECE[: max(allocated_bytes - end, 0)]
            with contextlib.suppress(TideError):  # the record itself may fit, or tell what is wrong
                self._file.write(end, [zeros])
            self._filled = end + len(zeros)
