"""Sessions, and their reply caches, which ensure that each change is applied exactly once.

Slots are those of NFSv4.1 (RFC 8881 section 2.10.6): one request at a time, whose reply is cached.
A retransmission is detected in ``service/mutations.py``, and again in ``state/machine.py``.

The slots of a silent or a *retained* session outlive it, so that its client can ask for a lost
reply.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.codec import pack, unpack_stored
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message, to_wire
from ....fs.messages.modlog import Reintegrated
from ....fs.replicated_limits import RETAINED_SESSIONS_MAX, SESSION_SLOTS
from .. import keys
from ..kv import KeyValue
from ..records import SessionRecord, SlotRecord
from .silent_sessions import SilentSessions

CachedReply = tuple[object, ...] | TideError
"""The fields of a reply, or an error."""

NONCE_BYTES = 16
MACHINE_BYTES = 8


def nonce_of(chosen: bytes, machine: int) -> bytes:
    """Return the nonce of a session: the client's nonce, followed by the number of its machine if
    that has limited access (else ``machine`` is 0). So other machines cannot use the session or its
    logs."""
    check_nonce(chosen)
    return chosen + machine.to_bytes(MACHINE_BYTES) if machine else chosen


def check_nonce(chosen: bytes) -> None:
    """Raise INVALID for a nonce that a client may not choose."""
    if len(chosen) != NONCE_BYTES:
        raise TideError(
            Code.INVALID, f"a session's nonce has {NONCE_BYTES} bytes, not {len(chosen)}"
        )


class Sessions:
    """All live sessions, with their slots."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self.silent = SilentSessions(kv)

    @property
    def repeats_quota_errors(self) -> bool:
        """Whether no slot stores a refusal for a quota, so that the change can be repeated once an
        interrupted upload has been deleted."""
        return True

    def cacheable(self, reply: Message | TideError) -> CachedReply:
        """Return the reply without error texts and trailing default fields. These may differ
        between releases, and a replay must store the same bytes."""
        if isinstance(reply, TideError):
            return TideError(reply.code)
        if isinstance(reply, Reintegrated):
            refused = [replace(refusal, detail="") for refusal in reply.refused]
            reply = replace(reply, refused=refused)
        return to_wire(reply)

    def get(self, session: int) -> SessionRecord | None:
        """The session, or None when it has ended or never existed."""
        if not 0 < session <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.SESSION, session))
        return None if packed is None else SessionRecord(session, *unpack_stored(packed))

    def machine(self, session: int) -> int:
        """The number of the machine of a session, if its access is limited; else 0."""
        found = self.holder(session)
        return 0 if found is None else int.from_bytes(found.nonce[NONCE_BYTES:])

    def find(self, nonce: bytes) -> int:
        """The live session that was opened with ``nonce``; 0: none."""
        packed = self._kv.get(keys.NONCE + nonce)
        return 0 if packed is None else int(unpack_stored(packed))

    def add(self, record: SessionRecord) -> None:
        packed = pack(record[1:])
        self._kv.put(keys.numbered(keys.SESSION, record.session), packed)
        self._kv.put(keys.NONCE + record.nonce, pack(record.session))

    def end_with_lease(self, session: int) -> None:
        """Record that the client that opened a live session will not reclaim it."""
        self._kv.put(keys.numbered(keys.ENDS_WITH_LEASE, session), b"")

    def ending_with_lease(self) -> set[int]:
        return {keys.last_number(key) for key, _ in self._kv.scan(keys.ENDS_WITH_LEASE)}

    def retain(self, session: int) -> None:
        """Let the slots of a live session outlive it."""
        self._kv.put(keys.numbered(keys.RETAINED, session), pack((self.machine(session), 0)))

    def retained_for(self, session: int) -> int | None:
        """The ``machine`` of a retained session, live or ended; None for other sessions."""
        if not 0 < session <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.RETAINED, session))
        return None if packed is None else int(unpack_stored(packed)[0])

    def drop(self, record: SessionRecord, index: int) -> None:
        """Delete a session at this log index, and its slots unless they are retained."""
        self._kv.delete(keys.numbered(keys.SESSION, record.session))
        self._kv.delete(keys.numbered(keys.ENDS_WITH_LEASE, record.session))
        self._kv.delete(keys.NONCE + record.nonce)
        machine = self.retained_for(record.session)
        if machine is None:
            self._drop_slots(record.session)
            return
        self._kv.put(keys.numbered(keys.RETAINED, record.session), pack((machine, index)))
        retained = self._kv.scan(keys.RETAINED)
        ended = [(end, key) for key, packed in retained if (end := unpack_stored(packed)[1])]
        if len(ended) > RETAINED_SESSIONS_MAX:
            _, oldest = min(ended)
            self._kv.delete(oldest)
            self._drop_slots(keys.last_number(oldest))

    def drop_silent(self, session: int) -> None:
        """Delete a silent session, and its slots unless they are retained."""
        self.silent.drop(session)
        self._drop_slots(session)

    def replies_for(self, session: int) -> int | None:
        """The ``machine`` of a silent or retained session; None for other sessions."""
        return self.machine(session) if session in self.silent else self.retained_for(session)

    def holder(self, session: int) -> SessionRecord | None:
        """A live or silent session."""
        if (live := self.get(session)) is not None:
            return live
        silent = self.silent.get(session)
        return None if silent is None else silent.record

    def _drop_slots(self, session: int) -> None:
        if self.replies_for(session) is not None:
            return
        for key, _ in list(self._kv.scan(keys.numbered(keys.SLOT, session))):
            self._kv.delete(key)

    def all(self, after: int = 0) -> Iterator[SessionRecord]:
        """Every live session with an id above ``after``, the oldest first."""
        start = keys.numbered(keys.SESSION, after) if after else b""
        for key, packed in self._kv.scan(keys.SESSION, start):
            yield SessionRecord(keys.last_number(key), *unpack_stored(packed))

    def slot(self, session: int, slot: int) -> SlotRecord | None:
        """The last request in a slot, or None when there was none."""
        if not 0 < session <= keys.NUMBER_MAX or not 0 <= slot < SESSION_SLOTS:
            return None
        packed = self._kv.get(keys.paired(keys.SLOT, session, slot))
        return None if packed is None else SlotRecord(*unpack_stored(packed))

    def remember(
        self, session: int, slot: int, sequence: int, method: int, reply: CachedReply
    ) -> None:
        """Cache the reply to a request. It replaces the previous one of the slot."""
        if isinstance(reply, TideError):
            packed = pack((sequence, method, None, int(reply.code), reply.detail))
        else:
            packed = pack((sequence, method, reply, 0, ""))
        self._kv.put(keys.paired(keys.SLOT, session, slot), packed)

    def all_slots(self) -> Iterator[int]:
        """The session of every slot record."""
        for key, _ in self._kv.scan(keys.SLOT):
            yield int.from_bytes(key[1:9], "big")

    def all_nonces(self) -> Iterator[tuple[bytes, int]]:
        """Every (nonce, session)."""
        for key, packed in self._kv.scan(keys.NONCE):
            yield key[1:], unpack_stored(packed)
