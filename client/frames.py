"""The framing of the journals on a client's disk: a first line, and a chain of checksummed frames.

The frames are consecutive, and are followed by zeros.

| field    | type         | meaning                                                               |
|----------|--------------|-----------------------------------------------------------------------|
| magic    | 4 bytes      | ``B6 4A 46 72``                                                       |
| length   | u32          | of the body                                                           |
| before   | u64          | the checksum of the previous frame; 0 in the first frame              |
| checksum | u64          | of the body, seeded with ``before``                                   |
| body     | length bytes | msgpack                                                               |

Each frame contains the checksum of its predecessor, so stale frames from an earlier end of the file
never extend the chain.
"""

from collections.abc import Callable, Iterator
from struct import Struct
from typing import NamedTuple

from ..fs.codec import Buffer, checksum
from ..fs.errors import Code, TideError
from ..fs.limits import MIB
from ..fs.ports.disk import File

MAGIC = b"\xb6JFr"
HEAD = Struct("<4sIQQ")
ALLOCATED_BYTES = 4 * MIB
"""The increment by which the file grows."""


class Frame(NamedTuple):
    """A valid frame. ``end``: where the next one begins."""

    end: int
    before: int
    checksum: int
    body: memoryview


def frame_at(content: Buffer, at: int) -> Frame | None:
    """The valid frame at offset ``at``, if any."""
    body = at + HEAD.size
    if body > len(content):
        return None
    magic, length, before, expected = HEAD.unpack_from(content, at)
    found = memoryview(content)[body : body + length]
    if magic != MAGIC or len(found) < length or checksum(found, before) != expected:
        return None
    return Frame(body + length, before, expected, found)


def chain(content: Buffer, at: int, last: int = 0) -> Iterator[Frame]:
    """Yield the frames from offset ``at`` up to the first invalid one. ``last``: the checksum
    that precedes them."""
    while (frame := frame_at(content, at)) is not None and frame.before == last:
        yield frame
        at = frame.end
        last = frame.checksum


def valid_frames_from(content: bytes, at: int) -> Iterator[Frame]:
    """Yield all valid frames at or after offset ``at``, skipping damage."""
    while (at := content.find(MAGIC, at)) >= 0:
        frame = frame_at(content, at)
        if frame is not None:
            yield frame
        at = at + 1 if frame is None else frame.end


class FrameFile:
    """A file to which frames are appended."""

    def __init__(
        self,
        file: File,
        first_line: bytes,
        encode: Callable[[object], bytes],
        end: int = 0,
        last: int = 0,
    ) -> None:
        """``end`` and ``last``: the end and checksum of the last frame. An empty file has no
        end, and may continue the chain of another file."""
        self._file = file
        self._first_line = first_line
        self._encode = encode
        self.last = last
        self.allocated = file.size()
        self.end = end
        if not end:
            self.write_first_line()
            self.end = self.allocated = len(first_line)

    def write_first_line(self) -> None:
        """State the format of this release."""
        self._file.write(0, [self._first_line])

    def reserve(self, count: int) -> None:
        """Preallocate ``count`` bytes, or raise NO_SPACE."""
        missing = self.end + count - self.allocated
        if missing <= 0:
            return
        try:
            self._allocate(max(missing, ALLOCATED_BYTES))
        except TideError as error:
            if error.code is not Code.NO_SPACE or missing >= ALLOCATED_BYTES:
                raise
            self._allocate(missing)

    def _allocate(self, count: int) -> None:
        self._file.allocate(self.allocated, count)
        self.allocated += count

    def append(self, content: object) -> None:
        """Append a frame. After a TideError the frame does not exist, and the next overwrites
        it."""
        body = self._encode(content)
        found = checksum(body, self.last)
        length = len(body)
        end = self.end + HEAD.size + length
        if end > self.allocated:
            self.reserve(end - self.end)
        self._file.write(self.end, [HEAD.pack(MAGIC, length, self.last, found), body])
        self.end = end
        self.last = found

    async def sync(self) -> None:
        """Return when all frames are on stable storage."""
        await self._file.sync()

    def free_space(self) -> None:
        """Release the preallocated space."""
        self._file.truncate(self.end)
        self.allocated = self.end

    def close(self) -> None:
        self._file.close()
