"""The product's stateful parts as immutable values, so that its code runs once for each state and
event. Equal states are the same object."""

from copy import deepcopy

from tidefs.client.cache.intervals import IntervalSet
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.ids import NO_SESSION, ROOT
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.meta import Commit, Create, NewChunk
from tidefs.fs.messages.tails import TailOpened
from tidefs.metaserver.sessions.tail_gate import TailGate
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.entries import (
    FormatCluster,
    LogEntry,
    ReserveHandles,
    StartSession,
)
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.operations.tails import growing_file

FIRST, SECOND, OTHER = SESSIONS = 2, 3, 4
"""The two sessions of the writer, and that of the other client."""
FILE, HANDLE = ROOT + 1, 1


def commit(size, version, inline_base=0):
    return Commit(FILE, size, size, [], [NewChunk(0, HANDLE, version)], inline_base, False)


def _apply(state, request, session=NO_SESSION):
    position = state.totals.applied_index + 1, 1, 1
    fields = unpack(pack(to_wire(request)))
    return state.apply(LogEntry(*position, session, 0, 1, request.METHOD, fields, b"")).reply


def first_metadata():
    """A file of one byte, which the session FIRST has written at version 1 of its chunk."""
    state = State(MemoryKeyValue())
    _apply(state, FormatCluster("test", 3, 0o755, 0, 0))
    for session in SESSIONS:
        assert _apply(state, StartSession(bytes([session]) * 16, "host", 1)).session == session
    _apply(state, ReserveHandles(10))
    file = _apply(state, Create(ROOT, b"log", Kind.FILE, 0o644, 0, 0, 0, True, False)).attributes
    assert _apply(state, commit(1, 1, file.data_version), FIRST).attributes.size == 1
    return Metadata.of(state, {})


class Metadata:
    """The replicated state. ``hidden_from``: the sessions whose requests the gate holds back."""

    def __init__(self, items, known):
        self._items, self._known, self._successors = items, known, {}
        tables = (state := State(MemoryKeyValue(items))).tables
        self.file, self.chunk = state.attributes(FILE), state.chunk(HANDLE)
        self.writers = tables.writers.of(HANDLE)
        self.sessions = {one.session for one in state.sessions()}
        self.tail = tables.tails.open.get(FILE)
        self.is_growing = self.tail is not None and growing_file(tables, self.tail) is not None
        self.kept = tables.tails.kept
        self.hidden_from = {one for one in SESSIONS if self._holds_back(TailGate(tables), one)}

    @classmethod
    def of(cls, state, known):
        """No request is repeated, so the cached replies are omitted."""
        items = {key: value for key, value in state.tables.kv.scan(b"") if key[:1] != keys.SLOT}
        key = tuple(items.items())
        if key not in known:
            known[key] = cls(items, known)
        return known[key]

    def _holds_back(self, gate, session):
        """Whether reads and changes wait, both before and after a failed recovery."""
        obstacles = []
        for stuck in ((), gate.open.values()):
            gate.stuck.update(one.token for one in stuck)
            obstacles.append(gate.of_read(session, [FILE], needs_size=True))
            obstacles.append(gate.of_change(session, commit(1, 1), [FILE], of_all=False))
        return all(obstacles)

    def after(self, request, session=NO_SESSION):
        """The next state, and the reply; None for a refusal."""
        key = type(request), pack(request), session
        if key not in self._successors:
            state = State(MemoryKeyValue(self._items))
            reply = _apply(state, request, session)
            if not isinstance(reply, TailOpened):  # only tokens depend on the index
                state.totals.applied_index -= 1
                state.tables.put_totals()
            reply = None if isinstance(reply, TideError) else reply
            self._successors[key] = Metadata.of(state, self._known), reply
        return self._successors[key]


class FrozenTail:
    """The writer's ``Tail``. Only the methods of ``record`` that change nothing may be called."""

    def __init__(self, record, known):
        self.record, self._known, self._successors = record, known, {}

    @classmethod
    def of(cls, record, known):
        fields = vars(record).items()
        key = frozenset(
            (name, tuple(one) if isinstance(one, IntervalSet | list) else one)
            for name, one in fields
        )
        return known.setdefault(key, cls(record, known))

    def after(self, method, *arguments, **named):
        """The next state, and the result of the method."""
        key = method, arguments, *named.items()
        if key not in self._successors:
            record = deepcopy(self.record)
            result = getattr(record, method)(*arguments, **named)
            self._successors[key] = FrozenTail.of(record, self._known), result
        return self._successors[key]
