"""Fixtures for a formatted state with one session, which is checked after every test."""

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.meta import Create, MakeDirectory
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import FormatCluster, LogEntry, StartSession, Upgrade
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.operations.registry import logged_request
from tidefs.metaserver.state.records import CLUSTER_VERSION
from tidefs.metaserver.upgrade.opening import after_entry, is_upgrading, next_step, open_state

SECOND = 1_000_000_000


class Cluster:
    """A state, and a stand-in leader that stamps its entries. Each entry takes one second."""

    def __init__(self, version=CLUSTER_VERSION, name="test"):
        self.state = open_state(MemoryKeyValue())
        self.index = 0
        self.days = 0
        self.sequence = 0
        self.effects = []
        self.log = []
        if version:
            self.apply(Upgrade(version))
        self.apply(FormatCluster(name, 3, 0o755, 10, 20))

    @property
    def now(self):
        return (1_000 + self.index + round(self.days * 24 * 3_600)) * SECOND

    def pass_days(self, days):
        """Advance the clock without applying an entry."""
        self.days += days

    def apply(self, request, payload=b"", *, session=0, slot=0, sequence=0):
        """Apply a request as the next entry and return the reply, which may be an error."""
        self.index += 1
        fields = unpack(pack(to_wire(request)))
        return self.apply_entry(
            LogEntry(
                self.index,
                1,
                self.now,
                session,
                slot,
                sequence,
                request.METHOD,
                fields,
                payload,
            )
        )

    def apply_entry(self, entry):
        self.log.append(entry)
        self._compare_with_precheck(entry)
        applied = self.state.apply(entry)
        if self.expected is not None and entry.session == 0:
            assert isinstance(applied.reply, TideError), "the precheck refused it"
            assert applied.reply.args == self.expected.args
        elif entry.session == 0:
            assert not isinstance(applied.reply, TideError), "the precheck let it pass"
        self.effects = applied.effects
        self.state = after_entry(self.state)
        return applied.reply

    def _compare_with_precheck(self, entry):
        before = self.state.digest()
        self.expected = None
        try:
            self.state.precheck(logged_request(entry.method, entry.fields), entry.payload)
        except TideError as error:
            self.expected = error
        assert self.state.digest() == before, "a precheck changes nothing"

    def do(self, request, payload=b""):
        """Apply a request that must succeed."""
        reply = self.apply(request, payload)
        if isinstance(reply, TideError):
            raise reply
        return reply

    def refused(self, request, payload=b""):
        """Apply a request that must fail and return the error code.

        The state must be unchanged, except for its applied index.
        """
        before = self.everything()
        reply = self.apply(request, payload)
        assert isinstance(reply, TideError), reply
        assert self.effects == []
        assert self.everything() == before
        assert str(reply)
        return reply.code

    def upgrade(self):
        """Apply the entries with which a leader upgrades the state."""
        while is_upgrading(self.state):
            self.do(next_step(self.state))

    def everything(self):
        """Return all key-value pairs of the store except the totals and the slots."""
        return [pair for pair in self.state.tables.kv.scan(b"") if pair[0][:1] not in (b"T", b"r")]

    def session(self, nonce=b"n" * 16):
        return self.do(StartSession(nonce, "host", 7)).session

    def file(self, name=b"file", parent=1, mode=0o644):
        return self.do(Create(parent, name, Kind.FILE, mode, 1, 2, 0, True, False)).attributes.inode

    def directory(self, name=b"dir", parent=1, mode=0o755):
        return self.do(MakeDirectory(parent, name, mode, 1, 2)).attributes.inode

    def check_twin(self):
        """Check that another member reaches an identical state from the same entries."""
        twin = open_state(MemoryKeyValue())
        for entry in self.log:
            twin.apply(entry)
            twin = after_entry(twin)
        assert twin.digest() == self.state.digest()


@pytest.fixture
def new_cluster():
    """A cluster factory, for tests that need several clusters."""
    return Cluster


@pytest.fixture
def cluster():
    made = Cluster()
    yield made
    assert check(made.state) == []
    made.check_twin()
