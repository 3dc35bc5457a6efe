"""The *origin* of a replica: an earlier version that had the same contents (``NoteOrigin``).

It is stored behind the checksums, without a sync: a replica without an origin counts as written.
"""

from struct import Struct

from ...fs.codec import checksum
from ...fs.messages.chunk import Origin
from .chunk_format import END_OFFSET, ORIGIN_OFFSET
from .store import Store

_FIELDS = Struct("<2Q")
_RECORD = Struct(f"<{_FIELDS.size}sQ")
assert ORIGIN_OFFSET + _RECORD.size == END_OFFSET


async def write_origin(store: Store, handle: int, origin: Origin) -> None:
    """Replace the origin of a replica."""
    packed = _FIELDS.pack(origin.version, origin.written)
    with await store.table.load(handle) as chunk, store.table.files.using(chunk.handle) as file:
        file.write(ORIGIN_OFFSET, [_RECORD.pack(packed, checksum(packed))])


async def read_origin(store: Store, handle: int) -> Origin:
    """The origin of a replica; zeros if it has none."""
    with await store.table.load(handle) as chunk, store.table.files.using(chunk.handle) as file:
        record = bytes(await file.read(ORIGIN_OFFSET, _RECORD.size))
    packed, stored = _RECORD.unpack(record.ljust(_RECORD.size, b"\0"))
    return Origin(*_FIELDS.unpack(packed)) if stored == checksum(packed) else Origin(0, 0)
