"""The "Expiry" table of docs/spec/protocol.md.

A live session loses nothing, even with wrong clocks. ``test_session_tables`` and
``test_chunk_tables`` cover what is held without a time limit: leases, reservations and open files.
"""

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import AtimeUpdate, Create, CreateUnnamed, NoteReadings, Unlink
from tidefs.fs.messages.modlog import BeginLog
from tidefs.metaserver.replication.timestamps import Timestamper
from tidefs.metaserver.state.entries import EndSession, Reap, ReserveHandles
from tidefs.metaserver.state.records import Totals
from tidefs.tests.metaserver.lockers import Process

SECOND = 10**9
YEAR = 365 * 24 * 3_600 * SECOND
NOW = 50 * YEAR


class WrongClock:
    """The clocks of a member. ``ahead_ns`` is the error of its wall clock."""

    def __init__(self, ahead_ns=0):
        self.passed_ns = 0
        self.ahead_ns = ahead_ns

    def monotonic_ns(self):
        return self.passed_ns

    def wall_ns(self):
        return NOW + self.passed_ns + self.ahead_ns


class Stamped:
    """Stamps the entries of successive leaders."""

    def __init__(self):
        self.totals = Totals(time_ns=NOW)
        self.totals.version = 1
        self.term = 0

    def lead(self, clock):
        self.term += 1
        self.stamper, self.clock = Timestamper(clock), clock

    def entry(self, after_ns=0):
        """Stamp an entry. Return its wall time, and the cluster time since the previous entry."""
        self.clock.passed_ns += after_ns
        before_ns = self.totals.time_ns
        self.totals.time_ns, self.totals.wall_ns = self.stamper.stamp(self.term, self.totals)
        return self.totals.wall_ns, self.totals.time_ns - before_ns


@pytest.fixture
def stamped():
    return Stamped()


def test_wrong_clock_affects_timestamps_only_while_its_member_leads(stamped):
    stamped.lead(WrongClock())
    assert stamped.entry() == (NOW, 1)
    stamped.lead(WrongClock(ahead_ns=12 * YEAR))
    assert stamped.entry() == (NOW + 12 * YEAR, 1)
    assert stamped.entry(SECOND) == (NOW + 12 * YEAR + SECOND, SECOND)
    stamped.clock.ahead_ns = 0
    assert stamped.entry(SECOND) == (NOW + 2 * SECOND, SECOND)
    stamped.clock.ahead_ns = -12 * YEAR
    assert stamped.entry(SECOND) == (NOW + 3 * SECOND - 12 * YEAR, SECOND)
    stamped.lead(WrongClock())
    assert stamped.entry() == (NOW, 1)


def test_timestamps_are_monotonic_under_small_clock_skew(stamped):
    stamped.lead(WrongClock(ahead_ns=30 * SECOND))
    before_ns, _ = stamped.entry()
    stamped.lead(WrongClock())
    assert stamped.entry() == (before_ns + 1, 1)
    assert stamped.entry(SECOND) == (before_ns + 2, SECOND)
    assert stamped.entry(60 * SECOND)[0] == NOW + 61 * SECOND


def test_a_member_that_led_before_counts_what_others_have_stamped(stamped):
    first = WrongClock()
    stamped.lead(first)
    stamped.entry()
    stamper = stamped.stamper
    stamped.lead(WrongClock())
    stamped.entry()
    stamped.entry(100 * SECOND)
    stamped.lead(first)
    stamped.stamper = stamper
    assert stamped.entry(100 * SECOND)[1] == 1
    assert stamped.entry(SECOND)[1] == SECOND


def test_live_session_retains_everything_when_others_expire_days_later(cluster):
    living = cluster.session(b"a" * 16)
    waiting = Process(cluster, cluster.session(b"b" * 16), 9)
    holder = Process(cluster, living, 9)
    file = cluster.file()
    holder.lock(file, True, 0, 10)
    waiting.lock(file, True, 0, 10, wait=True)
    log = cluster.apply(BeginLog(0), session=living, slot=1, sequence=1)
    handles = cluster.do(ReserveHandles(10))
    unnamed = cluster.do(CreateUnnamed(1, 0o600, 0, 0, 0, True)).attributes.inode
    made = Create(1, b"made", Kind.FILE, 0o644, 0, 0, 0, True, False)
    reply = cluster.apply(made, session=living, slot=2, sequence=1)

    for nonce in (b"c", b"d", b"e"):
        other = cluster.session(nonce * 16)
        cluster.pass_days(3)
        cluster.do(EndSession(other, expired=True))

    state = cluster.state
    assert state.session(living) is not None
    assert cluster.apply(made, session=living, slot=2, sequence=1) == reply
    assert state.totals.locks_held == state.totals.locks_waiting == 1
    assert state.is_preallocated(log.first)
    assert state.totals.next_handle == handles.first + handles.count
    assert state.attributes(unnamed).links == 0


def test_expired_session_leaves_only_its_log_and_only_for_a_day(cluster):
    session = cluster.session(b"a" * 16)
    Process(cluster, session, 9).lock(cluster.file(), True, 0, 10)
    log = cluster.apply(BeginLog(0), session=session, slot=1, sequence=1)
    cluster.do(EndSession(session, expired=True))
    assert cluster.state.totals.locks_held == 0
    assert cluster.state.slot(session, 1) is None
    late = cluster.apply(Unlink(1, b"file"), session=session, slot=1, sequence=2)
    assert isinstance(late, TideError)
    assert late.code is Code.SESSION_EXPIRED
    assert cluster.state.is_preallocated(log.first)

    cluster.pass_days(2)
    cluster.do(EndSession(cluster.session(b"b" * 16), expired=False))
    assert not cluster.state.is_preallocated(log.first)
    following = cluster.apply(BeginLog(0), session=cluster.session(b"c" * 16), sequence=1)
    assert following.first >= log.first + log.count, "no number is given out twice"


def test_reaped_orphan_never_returns(cluster):
    file = cluster.file()
    cluster.do(Unlink(1, b"file"))
    assert cluster.state.attributes(file).links == 0
    cluster.do(Reap([file]))
    with pytest.raises(TideError) as caught:
        cluster.state.attributes(file)
    assert caught.value.code is Code.STALE_HANDLE
    assert cluster.file() > file


def test_future_atime_is_replaced_by_the_next_update(cluster):
    file = cluster.file()
    for atime_ns in (cluster.now + 12 * YEAR, cluster.now + 9 * SECOND):
        change = cluster.state.attributes(file).change
        cluster.do(NoteReadings([AtimeUpdate(file, change, atime_ns)]))
        assert cluster.state.attributes(file).atime_ns == atime_ns
