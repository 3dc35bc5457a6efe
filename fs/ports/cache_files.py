"""The port for the files of a disk cache. Nothing in them is durable or trusted.

No call blocks the event loop, and a call that hangs can be cancelled. Failures are TideErrors:
INVALID for a directory that must not be used, and otherwise DEVICE_ERROR.
"""

from typing import NamedTuple, Protocol


class Part(NamedTuple):
    """Names the file for DISK_CACHE_PART_BYTES of a chunk."""

    cluster: str
    handle: int
    number: int


class Stored(NamedTuple):
    """The result of a write. A write that was not done can succeed after an eviction."""

    is_done: bool
    needs_eviction: bool


class CacheFiles(Protocol):
    """The directory of a disk cache, which other processes use at the same time."""

    path: str

    async def prepare(self) -> None:
        """Create and check the directory."""
        ...

    async def read(self, part: Part, offset: int, length: int) -> bytes:
        """Read a range, which may lack trailing zeros. Empty if nothing of it is stored."""
        ...

    async def write(self, part: Part, offset: int, data: bytes) -> Stored:
        """Store whole blocks."""
        ...

    async def evict(self) -> None:
        """Delete the least recently used files above the size limit, and those that the disk
        lacks for its reserve, unless another process is doing so. Fails if the disk is too full
        even for an empty cache."""
        ...
