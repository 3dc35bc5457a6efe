"""The file of a journal: a chain of frames, each valid or not there.

    first line   TideFS journal 1
    frames       one behind the other, then zeros

| frame    |              |                                                                       |
|----------|--------------|-----------------------------------------------------------------------|
| magic    | 4 bytes      | ``B6 4A 46 72``                                                       |
| length   | u32          | of the body                                                           |
| before   | u64          | the checksum of the frame before it; 0: it is the first one           |
| checksum | u64          | of the body, seeded with ``before``                                   |
| body     | length bytes | msgpack. A map: writes, nil for deleted. An array: a ``Mark``         |

Each frame names the one before it. So what an earlier end of the file has left behind never
continues a later one.
"""

from collections.abc import Iterator, Mapping
from struct import Struct
from typing import NamedTuple

from ....fs.codec import Buffer, checksum, pack, unpack
from ....fs.errors import Code, TideError
from ....fs.limits import MIB
from ....fs.ports.disk import File

FIRST_LINE = b"TideFS journal 1\n"
START = len(FIRST_LINE)
MAGIC = b"\xb6JFr"
HEAD = Struct("<4sIQQ")
ALLOCATED_BYTES = 4 * MIB
"""The file grows by so much at a time."""

Writes = Mapping[bytes, bytes | None]
"""Keys with their new values; None: deleted."""


class Mark(NamedTuple):
    """What is before ``end`` is on stable storage, with all that it refers to. ``boot``: the start
    of the machine in which the next frames were written."""

    boot: str
    end: int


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
        """The mark that it is."""
        return Mark(*unpack(self.body)[: len(Mark._fields)])

    def writes(self) -> dict[bytes, bytes | None]:
        """What it writes; nothing if it is a mark."""
        return {} if self.is_mark else unpack(self.body)


def frame_at(content: Buffer, at: int) -> Frame | None:
    """The frame that begins there, if a valid one does."""
    body = at + HEAD.size
    if body > len(content):
        return None
    magic, length, before, expected = HEAD.unpack_from(content, at)
    found = memoryview(content)[body : body + length]
    if magic != MAGIC or len(found) < length or checksum(found, before) != expected:
        return None
    return Frame(body + length, before, expected, found)


def chain(content: Buffer, at: int = START) -> Iterator[Frame]:
    """The frames from there on, up to the first that is not valid."""
    last = 0
    while (frame := frame_at(content, at)) is not None and frame.before == last:
        yield frame
        at, last = frame.end, frame.checksum


def valid_behind(content: bytes, at: int) -> Iterator[Frame]:
    """All valid frames that begin there or later, whatever is between them."""
    while (at := content.find(MAGIC, at)) >= 0:
        frame = frame_at(content, at)
        if frame is not None:
            yield frame
        at = at + 1 if frame is None else frame.end


class FrameFile:
    """A file to which frames are appended."""

    def __init__(self, file: File, end: int = 0, last: int = 0) -> None:
        """``end``: of the last frame, whose checksum is ``last``. 0: the file is empty."""
        self._file = file
        self._last = last
        self._allocated = file.size()
        self.end = end
        if not end:
            file.write(0, [FIRST_LINE])
            self.end = self._allocated = START

    def reserve(self, count: int) -> None:
        """Allocate the room for so many bytes; NO_SPACE."""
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
        """Append a frame. After a TideError there is none, and the next one takes its place."""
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
        """Give back what was allocated ahead."""
        self._file.truncate(self.end)
        self._allocated = self.end

    def close(self) -> None:
        self._file.close()
