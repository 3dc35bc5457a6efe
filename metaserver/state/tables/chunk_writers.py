"""The sessions that may have written each chunk.

The *writers* of a chunk may have written it without committing the data. A session is recorded
before it learns a write grant, and by each Commit that names the chunk. The record outlives the
grant, because the uncommitted data does. It is deleted with the chunk, or when the session returns
its grants or closes. The record of a session that has expired is the leader's order to settle the
chunk (`metaserver/sessions/failed_writers.py`).
"""

from collections.abc import Iterator
from itertools import islice

from ....fs.codec import pack, unpack_stored
from ....fs.replicated_limits import WRITERS_DROPPED_MAX
from .. import keys
from ..kv import KeyValue

FAULT = 0
"""The writer that stands for an abandoned write or a power loss: a session that has ended."""


class ChunkWriters:
    """The writers by chunk, and the chunks by writer and file."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def lacks(self, handle: int, session: int) -> bool:
        """Whether the session has yet to be recorded as a writer of the chunk."""
        return self._kv.get(keys.paired(keys.WRITER, handle, session)) is None

    def of(self, handle: int) -> list[int]:
        """The writers of a chunk."""
        prefix = keys.numbered(keys.WRITER, handle)
        return [keys.last_number(key) for key, _ in self._kv.scan(prefix)]

    def chunks_of(self, session: int, inode: int) -> list[int]:
        """The chunks of one file that a session may have written."""
        prefix = keys.paired(keys.WRITTEN, session, inode)
        return [keys.last_number(key) for key, _ in self._kv.scan(prefix)]

    def some(self, session: int, after: tuple[int, int] = (0, 0)) -> list[tuple[int, int]]:
        """The next (inode, handle) pairs of a session, as many as one entry may delete."""
        found = self._kv.scan(
            keys.numbered(keys.WRITTEN, session), keys.tripled(keys.WRITTEN, session, *after)
        )
        return [
            (keys.last_number(key[:-8]), keys.last_number(key))
            for key, _ in islice(found, WRITERS_DROPPED_MAX)
        ]

    def sessions(self) -> Iterator[int]:
        """All sessions that have records."""
        after = b""
        while pair := next(iter(self._kv.scan(keys.WRITTEN, after)), None):
            session = keys.first_number(pair[0])
            yield session
            after = keys.numbered(keys.WRITTEN, session + 1)

    def add(self, handle: int, session: int, inode: int) -> None:
        if self.lacks(handle, session):
            self._kv.put(keys.paired(keys.WRITER, handle, session), pack(inode))
            self._kv.put(keys.tripled(keys.WRITTEN, session, inode, handle), b"")

    def drop(self, handle: int, session: int) -> None:
        key = keys.paired(keys.WRITER, handle, session)
        if (inode := self._kv.get(key)) is not None:
            self._kv.delete(key)
            self._kv.delete(keys.tripled(keys.WRITTEN, session, unpack_stored(inode), handle))

    def take_all(self, handle: int) -> list[int]:
        """Delete and return the writers of a chunk."""
        sessions = self.of(handle)
        for session in sessions:
            self.drop(handle, session)
        return sessions
