"""The file format of a journal: a chain of checksummed frames.

    first line   TideFS journal 2
    frames       consecutive, followed by zeros

| field    | type         | meaning                                                               |
|----------|--------------|-----------------------------------------------------------------------|
| magic    | 4 bytes      | ``B6 4A 46 72``                                                       |
| length   | u32          | of the body                                                           |
| before   | u64          | the checksum of the previous frame; 0 in the first frame              |
| checksum | u64          | of the body, seeded with ``before``                                   |
| body     | length bytes | msgpack. A map: writes, nil for deleted. An array: a ``Mark``         |

Each frame contains the checksum of its predecessor, so stale frames from an earlier end of the file
never extend the chain.
"""

from collections.abc import Iterator, Mapping
from struct import Struct
from typing import NamedTuple

from ....fs.codec import Buffer, checksum, pack, unpack
from ....fs.errors import Code, TideError
from ....fs.limits import MIB
from ....fs.ports.disk import File
from ...cache_format import FORMAT

FIRST_LINE = b"TideFS journal %d\n" % FORMAT
START = len(FIRST_LINE)
MAGIC = b"\xb6JFr"
HEAD = Struct("<4sIQQ")
ALLOCATED_BYTES = 4 * MIB
"""The increment by which the file grows."""

Writes = Mapping[bytes, bytes | None]
"""Keys with their new values; None: deleted."""

FAILURE: Writes = {}
"""The frame that follows a failed sync. Earlier frames may exist only in the page cache."""


class Mark(NamedTuple):
    """A sync marker: everything before ``end``, and all data that it refers to, is on stable
    storage. ``boot`` and ``mount``: the IDs of ``Disk`` under which the following frames were
    written. An earlier release does not store the second."""

    boot: str
    end: int
    mount: str = ""


class Frame(NamedTuple):
    """A valid frame. ``end``: where the next one begins."""

    end: int
    before: int
    checksum: int
    body: memoryview

    @property
    def is_mark(self) -> bool:
        """Whether the body is an array."""
        return self.body[0] & 0xF0 == 0x90

    def mark(self) -> Mark:
        """Decode the body as a mark."""
        return Mark(*unpack(self.body)[: len(Mark._fields)])

    def writes(self) -> dict[bytes, bytes | None]:
        """The writes in the frame; empty for a mark."""
        return {} if self.is_mark else unpack(self.body)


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


def chain(content: Buffer, at: int = START) -> Iterator[Frame]:
    """Yield the frames from offset ``at`` up to the first invalid one."""
    last = 0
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

    def __init__(self, file: File, end: int = 0, last: int = 0) -> None:
        """``end`` and ``last``: the end and checksum of the last frame; 0 for an empty file."""
        self._file = file
        self._last = last
        self._allocated = file.size()
        self.end = end
        if not end:
            self.write_first_line()
            self.end = self._allocated = START

    def write_first_line(self) -> None:
        """State the format of this release."""
        self._file.write(0, [FIRST_LINE])

    def reserve(self, count: int) -> None:
        """Preallocate ``count`` bytes, or raise NO_SPACE."""
        missing = self.end + count - self._allocated
        if missing <= 0:
            return
        try:
            self._allocate(max(missing, ALLOCATED_BYTES))
        except TideError as error:
            if error.code is not Code.NO_SPACE or missing >= ALLOCATED_BYTES:
                raise
            self._allocate(missing)

    def _allocate(self, count: int) -> None:
        self._file.allocate(self._allocated, count)
        self._allocated += count

    def append(self, content: Writes | Mark) -> None:
        """Append a frame. After a TideError the frame does not exist, and the next overwrites
        it."""
        body = pack(content)
        found = checksum(body, self._last)
        self.reserve(HEAD.size + len(body))
        self._file.write(self.end, [HEAD.pack(MAGIC, len(body), self._last, found), body])
        self.end += HEAD.size + len(body)
        self._last = found

    async def sync(self) -> None:
        """Return when all frames are on stable storage."""
        await self._file.sync()

    def free_space(self) -> None:
        """Release the preallocated space."""
        self._file.truncate(self.end)
        self._allocated = self.end

    def close(self) -> None:
        self._file.close()
