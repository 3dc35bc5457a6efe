"""The locks of a protected session withstand readers, and yield to writers."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.messages.locks import LockKind
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import LocksRevoked
from tidefs.metaserver.state.entries import (
    EndProtection,
    EndSession,
    InheritSession,
    RevokeLocks,
    SilenceSession,
)
from tidefs.metaserver.state.locks.queries import silent_holders
from tidefs.metaserver.state.operations import lock

from ..lockers import EXCLUSIVE, SHARED, Process, QueryLock, granted


def locked(cluster):
    """A file, a session that has locked byte 0 exclusively and shares byte 1, and two others."""
    inode = cluster.file()
    holder, *others = (Process(cluster, cluster.session(b"%16d" % one)) for one in range(3))
    holder.lock(inode, EXCLUSIVE, 0, 1)
    holder.lock(inode, SHARED, 1, 2)
    return inode, holder, *others


def protected(cluster):
    inode, holder, *others = locked(cluster)
    cluster.do(SilenceSession(holder.session, [inode], protects=True))
    return inode, holder, *others


def test_a_reader_is_refused_until_the_protection_ends(cluster):
    inode, holder, ann, _ = protected(cluster)
    assert ann.lock(inode, SHARED) is Code.WOULD_BLOCK
    cluster.do(EndProtection(holder.session))
    assert holder.held(inode), "no request needs the lock"
    assert ann.lock(inode, SHARED) == "held"
    assert not holder.held(inode)


@pytest.mark.parametrize(("exclusive", "byte"), [(SHARED, 0), (EXCLUSIVE, 0), (EXCLUSIVE, 1)])
def test_a_test_revokes_nothing_and_finds_an_exclusive_lock(cluster, exclusive, byte):
    inode, holder, ann, _ = protected(cluster)
    test = QueryLock(ann.session, inode, LockKind.RANGE, 1, exclusive, byte, byte + 1)
    assert silent_holders(cluster.state.tables, test) == []
    assert ann.test(inode, exclusive, byte, byte + 1)[:3] == (EXCLUSIVE, byte, byte + 1)
    cluster.do(EndProtection(holder.session))
    assert silent_holders(cluster.state.tables, test) == [holder.session]


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_lock_is_reported_as_shared_only_if_a_live_session_shares_it(cluster, is_silent):
    inode, _, ann, bob = protected(cluster)
    bob.lock(inode, SHARED, 1, 2)
    if is_silent:
        cluster.do(SilenceSession(bob.session, [inode]))
    assert ann.test(inode, EXCLUSIVE, 1, 2)[0] is is_silent


@pytest.mark.parametrize("end", ["time", "eviction", "test", "limit", "heir with locks"])
@pytest.mark.parametrize("waits_first", [False, True])
def test_a_waiting_reader_is_granted_however_the_lock_ends(monkeypatch, cluster, waits_first, end):
    inode, holder, ann, bob = (locked if waits_first else protected)(cluster)
    ticket = ann.lock(inode, SHARED, 0, 1, wait=True)
    cluster.do(SilenceSession(holder.session, [inode], protects=True))
    assert bob.lock(inode, EXCLUSIVE, 5, 6) == "held"
    assert (ann.standing().waiting, check(cluster.state)) == ([ticket], [])
    if end == "limit":
        monkeypatch.setattr(lock, "LOCKS_PER_INODE_MAX", 3)
        assert bob.lock(inode, EXCLUSIVE, 7, 8) == "held"
    else:
        entries = {
            "time": EndProtection(holder.session),
            "eviction": EndSession(holder.session, expired=True),
            "test": RevokeLocks(inode, [holder.session]),
            "heir with locks": InheritSession(bob.session, holder.session),
        }
        cluster.do(entries[end])
    assert granted(cluster) == [(ann.session, ticket)]
    assert (holder.held(inode), check(cluster.state)) == ([], [])


def test_a_reader_waits_for_the_heir(cluster):
    inode, holder, ann, heir = protected(cluster)
    ticket = ann.lock(inode, SHARED, wait=True)
    cluster.do(InheritSession(heir.session, holder.session))
    cluster.do(EndProtection(holder.session))
    cluster.do(EndProtection(heir.session))
    assert ann.standing().waiting == [ticket]
    assert heir.unlock(inode) == [(ann.session, ticket)]


def test_a_waiting_writer_revokes_the_lock_and_follows_the_reader_ahead_of_it(cluster):
    inode, holder, ann, bob = protected(cluster)
    first = ann.lock(inode, SHARED, wait=True)
    second = bob.lock(inode, EXCLUSIVE, wait=True)
    assert LocksRevoked(holder.session, inode) in cluster.effects
    assert granted(cluster) == [(ann.session, first)]
    assert ann.unlock(inode) == [(bob.session, second)]


def test_a_writer_that_does_not_wait_gets_the_lock_that_it_revokes(cluster):
    inode, _, ann, bob = protected(cluster)
    ticket = ann.lock(inode, SHARED, wait=True)
    assert bob.lock(inode, EXCLUSIVE) == "held"
    assert bob.answer.after_loss
    assert bob.unlock(inode) == [(ann.session, ticket)]


def test_a_writer_that_waits_already_revokes_the_lock(cluster):
    inode, holder, ann, _ = locked(cluster)
    ticket = ann.lock(inode, EXCLUSIVE, wait=True)
    cluster.do(SilenceSession(holder.session, [inode], protects=True))
    assert granted(cluster) == [(ann.session, ticket)]


@pytest.mark.parametrize("request_", ["waits", "other byte", "no upgrade", "later"])
def test_an_upgrade_that_does_not_wait_is_refused(cluster, request_):
    inode, holder, ann, _ = protected(cluster)
    assert ann.lock(inode, SHARED, 1, 2) == "held"
    assert ann.lock(inode, EXCLUSIVE, 1, 2) is Code.WOULD_BLOCK
    assert holder.held(inode)
    if request_ == "later":
        cluster.do(EndProtection(holder.session))
    elif request_ == "no upgrade":
        ann.unlock(inode)
    byte = 0 if request_ == "other byte" else 1
    assert ann.lock(inode, EXCLUSIVE, byte, byte + 1, wait=request_ == "waits") == "held"
    assert not holder.held(inode)


def test_a_refused_reader_revokes_no_lock_of_an_unprotected_session(cluster):
    inode, _, ann, bob = protected(cluster)
    bob.lock(inode, EXCLUSIVE, 5, 6)
    cluster.do(SilenceSession(bob.session, [inode]))
    assert ann.lock(inode, SHARED) is Code.WOULD_BLOCK
    assert bob.held(inode)


def test_late_and_invalid_ends_change_nothing(cluster):
    _, holder, ann, _ = protected(cluster)
    cluster.do(EndProtection(holder.session))
    before = cluster.everything()
    for session in (holder.session, ann.session, -1, 0, 2**64 - 1):
        cluster.do(EndProtection(session))
    assert cluster.everything() == before


def test_a_session_whose_locks_no_reader_needs_is_not_protected(cluster):
    inode, holder, *_ = locked(cluster)
    holder.unlock(inode)
    holder.flock(inode, SHARED)
    holder.lock(inode, EXCLUSIVE, kind=LockKind.APPEND)
    cluster.do(SilenceSession(holder.session, [inode], protects=True))
    assert cluster.state.tables.sessions.silent.protected() == []


def test_the_check_finds_a_protection_without_a_silent_session(new_cluster):
    _, holder, *_ = locked(cluster := new_cluster())
    cluster.state.tables.kv.put(keys.numbered(keys.PROTECTED, holder.session), b"")
    assert "protected, but not silent" in str(check(cluster.state))
