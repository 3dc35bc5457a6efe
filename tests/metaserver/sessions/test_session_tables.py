"""The leader's session tables, which are pure and need no server."""

from hypothesis import given
from hypothesis import strategies as st
from tidefs.metaserver.sessions.arbiter import GracePeriod
from tidefs.metaserver.sessions.open_files import OpenFiles
from tidefs.metaserver.sessions.session_leases import SessionLeases
from tidefs.metaserver.state.records import SessionRecord

MS = 10**6


# --- session leases -------------------------------------------------------------------------------


def test_session_lease_lasts_longer_on_the_server_than_on_the_client():
    session_leases = SessionLeases(10_000)
    session_leases.renew(1, 0)
    assert session_leases.expire(10_000 * MS) == []
    assert session_leases.next_deadline_ns() == 10_150 * MS
    assert session_leases.expire(10_150 * MS) == [1]
    assert not session_leases.is_alive(1)
    assert session_leases.expired() == [1]
    session_leases.renew(1, 10_151 * MS)
    assert not session_leases.is_alive(1), "its end is on its way"
    session_leases.end(1)
    assert session_leases.expired() == []


def test_revoked_session_is_refused_at_once_and_expires_with_its_lease():
    session_leases = SessionLeases(10_000)
    session_leases.revoke(1)
    session_leases.renew(1, 0)
    session_leases.revoke(1)
    assert not session_leases.is_alive(1)
    session_leases.renew(1, 5_000 * MS)
    assert not session_leases.is_alive(1)
    assert session_leases.expire(10_149 * MS) == []
    assert session_leases.expire(10_150 * MS) == [1]
    assert session_leases.expired() == [1]
    session_leases.end(1)
    session_leases.renew(1, 11_000 * MS)
    assert session_leases.is_alive(1), (
        "numbers of sessions are not used again, but nothing is kept of one"
    )


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 500)), max_size=40))
def test_leases_expire_in_their_order(steps):
    session_leases = SessionLeases(1_000)
    now, deadlines = 0, {}
    for session, pause in steps:
        now += pause * MS
        due = {s for s, deadline in deadlines.items() if deadline <= now}
        assert set(session_leases.expire(now)) == due
        for ended in due:
            del deadlines[ended]
            session_leases.end(ended)
        session_leases.renew(session, now)
        deadlines[session] = now + 1_060 * MS
        assert session_leases.next_deadline_ns() == min(deadlines.values())


# --- open files ----------------------------------------------------------------------------------


def record(session, *, leases=False):
    return SessionRecord(session, bytes(16), "here", 1, 0, leases)


def test_inode_is_open_until_the_last_session_releases_it():
    opens = OpenFiles()
    opens.open(1, 10)
    opens.open(1, 10)
    opens.open(2, 10)
    opens.open(2, 11)
    assert opens.release(1, [10, 99]) == []
    assert opens.end(2) == [10, 11]
    assert not opens.is_open(10)
    assert opens.end(2) == []


def test_resumption_replaces_the_open_files_of_a_session():
    opens = OpenFiles()
    assert opens.resume(1, [10]) == []
    assert opens.resume(1, [11]) == [10]
    assert opens.is_open_in(1, 11)


def test_open_files_are_not_settled_until_all_sessions_have_reclaimed():
    grace_period = GracePeriod([record(1), record(2, leases=True)])
    opens = OpenFiles(grace_period)
    grace_period.reclaimed(1)
    assert not opens.settled
    grace_period.reclaimed(2)
    grace_period.reclaimed(9)
    assert opens.settled


def test_only_caching_sessions_may_have_leases():
    grace_period = GracePeriod([record(1), record(2, leases=True)])
    assert grace_period.others_may_have_leases(1)
    assert not grace_period.others_may_have_leases(2), "it knows its own"
    grace_period.reclaimed(2)
    assert not grace_period.others_may_have_leases(1)
    grace_period = GracePeriod([record(2, leases=True), record(3, leases=True)])
    assert grace_period.others_may_have_leases(2)
