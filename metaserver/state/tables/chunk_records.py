"""The stored records of chunks and aliases, by handle."""

from ....fs.codec import unpack_stored
from .. import keys
from ..kv import KeyValue
from ..records import FIRST_ALIAS, Alias, ChunkRecord
from .aliases import Aliases


def record_key(handle: int) -> bytes:
    """The key of the record of a chunk or an alias."""
    return keys.numbered(keys.CHUNK if handle < FIRST_ALIAS else keys.ALIAS, handle)


def decoded_record(handle: int, packed: bytes) -> ChunkRecord:
    """The record of a chunk or an alias."""
    return (ChunkRecord if handle < FIRST_ALIAS else Alias)(*unpack_stored(packed))


def stored_record(kv: KeyValue, aliases: Aliases, handle: int) -> ChunkRecord | None:
    """The record of a chunk or an alias, even if it is detached."""
    if handle >= FIRST_ALIAS:
        return aliases.get(handle)
    packed = kv.get(keys.numbered(keys.CHUNK, handle))
    return None if packed is None else ChunkRecord(*unpack_stored(packed))
