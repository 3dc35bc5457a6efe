"""The sessions whose lease has ended, and whose clients may return (`docs/design/outages.md`).

The locks and the slots of such a session stay in their own tables.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ....fs.codec import pack, unpack_stored
from .. import keys
from ..kv import KeyValue
from ..records import SessionRecord


class SilentSession(NamedTuple):
    """``since_ns``: the cluster time at which the session became silent."""

    record: SessionRecord
    since_ns: int


class SilentSessions:
    """All silent sessions."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def __contains__(self, session: object) -> bool:
        return isinstance(session, int) and self.get(session) is not None

    def __bool__(self) -> bool:
        return next(self.all(), None) is not None

    def count(self) -> int:
        return sum(1 for _ in self._kv.scan(keys.SILENT))

    def get(self, session: int) -> SilentSession | None:
        if not 0 < session <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.SILENT, session))
        return None if packed is None else _unpacked(session, packed)

    def all(self, after: int = 0) -> Iterator[SilentSession]:
        """Every silent session with an id above ``after``, by id."""
        start = keys.numbered(keys.SILENT, after) if after else b""
        for key, packed in self._kv.scan(keys.SILENT, start):
            yield _unpacked(keys.last_number(key), packed)

    def open_inodes(self, session: int) -> list[int]:
        """The files that a silent session may have open."""
        packed = self._kv.get(keys.numbered(keys.SILENT_FILES, session))
        return [] if packed is None else list(unpack_stored(packed))

    def add(self, silent: SilentSession, open_inodes: list[int]) -> None:
        record, since_ns = silent
        packed = pack((since_ns, *record[1:]))
        self._kv.put(keys.numbered(keys.SILENT, record.session), packed)
        self._kv.put(keys.numbered(keys.SILENT_FILES, record.session), pack(open_inodes))

    def leased_volumes(self, session: int) -> list[int]:
        """The roots of the volumes in which a silent session may have unsent changes."""
        packed = self._kv.get(keys.numbered(keys.SILENT_VOLUMES, session))
        return [] if packed is None else list(unpack_stored(packed))

    def set_leased_volumes(self, session: int, volumes: tuple[int, ...]) -> None:
        self._kv.put(keys.numbered(keys.SILENT_VOLUMES, session), pack(volumes))

    def is_protected(self, session: int) -> bool:
        """Whether readers cannot revoke the locks of a silent session."""
        is_valid = 0 < session <= keys.NUMBER_MAX
        return is_valid and self._kv.get(keys.numbered(keys.PROTECTED, session)) is not None

    def protected(self) -> list[int]:
        return [keys.last_number(key) for key, _ in self._kv.scan(keys.PROTECTED)]

    def protect(self, session: int) -> None:
        self._kv.put(keys.numbered(keys.PROTECTED, session), b"")

    def end_protection(self, session: int) -> None:
        if self.is_protected(session):
            self._kv.delete(keys.numbered(keys.PROTECTED, session))

    def drop(self, session: int) -> None:
        self.end_protection(session)
        if self.leased_volumes(session):
            self._kv.delete(keys.numbered(keys.SILENT_VOLUMES, session))
        self._kv.delete(keys.numbered(keys.SILENT, session))
        self._kv.delete(keys.numbered(keys.SILENT_FILES, session))


def _unpacked(session: int, packed: bytes) -> SilentSession:
    since_ns, *fields = unpack_stored(packed)
    return SilentSession(SessionRecord(session, *fields), since_ns)
