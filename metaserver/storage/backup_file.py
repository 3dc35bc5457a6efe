"""The file of a backup: all records of a state, compressed and checksummed
(``docs/spec/formats.md``).

Writing and reading need memory for one frame.
"""

import struct
import zlib
from collections.abc import AsyncIterator, Sequence
from hashlib import sha256

from ...fs.codec import decode, pack
from ...fs.errors import Code, TideError
from ...fs.limits import MIB
from ...fs.messages.base import Message
from ...fs.messages.locations import ServerAddress
from ...fs.messages.recovery import BackupPiece
from ...fs.ports.disk import File

MAGIC = b"TIDEBAK\n"
FORMAT = 1
FRAME_MAX_BYTES = 8 * MIB
_NUMBER = struct.Struct("<I")
_DIGEST_BYTES = sha256().digest_size
_FASTEST = 1

Pairs = list[tuple[bytes, bytes]]


class BackupHeader(Message):
    """The cluster, the wall-clock time when the backup began, and the metaservers at that time."""

    cluster: str
    created_ns: int
    members: list[ServerAddress]


class BackupWriter:
    """Writes into an empty file."""

    def __init__(self, file: File, header: BackupHeader) -> None:
        self._file = file
        self._digest = sha256()
        self.length = 0
        self._write(MAGIC + _NUMBER.pack(FORMAT))
        self._write_frame(header)

    def add(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Append the next records."""
        self._write_frame(BackupPiece(list(pairs)))

    async def finish(self) -> None:
        """Append the trailer. The file is on stable storage when this returns."""
        self._write(_NUMBER.pack(0))
        self._write(self._digest.digest())
        await self._file.sync()

    def _write_frame(self, message: Message) -> None:
        body = zlib.compress(pack(message), _FASTEST)
        self._write(_NUMBER.pack(len(body)) + body)

    def _write(self, data: bytes) -> None:
        self._file.write(self.length, [data])
        self._digest.update(data)
        self.length += len(data)


class BackupReader:
    """Reads a file once: ``header``, then ``pieces``. All errors are CORRUPT, and name the file."""

    def __init__(self, file: File, name: str) -> None:
        self._file = file
        self._name = name
        self._digest = sha256()
        self.offset = 0
        self.size_bytes = file.size()

    async def header(self) -> BackupHeader:
        """The header, which is not verified before the end of ``pieces``."""
        if await self._file.read(0, len(MAGIC)) != MAGIC:
            raise TideError(
                Code.CORRUPT, f"{self._name} is not a backup: `tidefs backup create` writes one"
            )
        await self._read(len(MAGIC))
        (found,) = _NUMBER.unpack(await self._read(_NUMBER.size))
        if found != FORMAT:
            raise TideError(
                Code.CORRUPT,
                f"{self._name} has format {found}, and this release reads format {FORMAT}: use the"
                " release that wrote it",
            )
        body = await self._read_frame()
        try:
            return decode(BackupHeader, body)
        except TideError:
            raise self._damaged("its header is not valid") from None

    async def pieces(self) -> AsyncIterator[Pairs]:
        """All records. They are valid only if the iteration ends without an error."""
        while body := await self._read_frame():
            try:
                piece = decode(BackupPiece, body)
            except TideError:
                raise self._damaged(f"the frame before byte {self.offset:,} is not valid") from None
            yield piece.pairs
        expected = self._digest.digest()
        if await self._read(_DIGEST_BYTES) != expected:
            raise self._damaged("it does not match its checksum")
        if self.offset != self.size_bytes:
            raise self._damaged("there are bytes after its end")

    async def _read_frame(self) -> bytes:
        """Read the body of the next frame; empty at the end of the file."""
        start = self.offset
        (length,) = _NUMBER.unpack(await self._read(_NUMBER.size))
        if not length:
            return b""
        if length <= FRAME_MAX_BYTES:
            inflater = zlib.decompressobj()
            try:
                body = inflater.decompress(await self._read(length), FRAME_MAX_BYTES)
            except zlib.error:
                body = b""
            if body and inflater.eof:
                return body
        raise self._damaged(f"the frame at byte {start:,} is not valid")

    async def _read(self, length: int) -> bytes:
        data = await self._file.read(self.offset, length)
        if len(data) < length:
            raise self._damaged(f"it is truncated at byte {self.offset + len(data):,}")
        self._digest.update(data)
        self.offset += length
        return data

    def _damaged(self, reason: str) -> TideError:
        return TideError(Code.CORRUPT, f"{self._name} is damaged ({reason}): use another backup")
