"""Silent sessions in the state: the cases that the lock model does not reach."""

import pytest
from tidefs.fs.errors import Code
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import LocksRevoked
from tidefs.metaserver.state.entries import InheritSession, RevokeLocks, SilenceSession
from tidefs.metaserver.state.operations import lock

from ..lockers import EXCLUSIVE, Process
from .new_history import founded


def scene(cluster):
    """A file, a silent session that has locked its first byte, and two live sessions."""
    inode = cluster.file()
    silent, *live = (Process(cluster, cluster.session(b"%16d" % one)) for one in range(3))
    silent.lock(inode, EXCLUSIVE, 0, 1)
    cluster.do(SilenceSession(silent.session, [inode]))
    return inode, silent, *live


def test_a_request_that_fails_for_a_live_session_revokes_nothing(cluster):
    inode, silent, ann, bob = scene(cluster)
    ann.lock(inode, EXCLUSIVE, 1, 2)
    bob.lock(inode, EXCLUSIVE, 2, 3)
    ann.lock(inode, EXCLUSIVE, 2, 3, wait=True)
    assert bob.lock(inode, EXCLUSIVE, 0, 2) is Code.WOULD_BLOCK
    assert bob.lock(inode, EXCLUSIVE, 0, 2, wait=True) is Code.DEADLOCK
    assert silent.held(inode)


@pytest.mark.parametrize("splits", [False, True])
def test_silent_locks_yield_at_the_limit_of_a_file(monkeypatch, cluster, splits):
    monkeypatch.setattr(lock, "LOCKS_PER_INODE_MAX", 2)
    inode, silent, ann, _ = scene(cluster)
    ann.lock(inode, EXCLUSIVE, 2, 5)
    if splits:
        ann.unlock(inode, 3, 4)
    else:
        assert ann.lock(inode, EXCLUSIVE, 6, 7) == "held"
    assert cluster.effects == [LocksRevoked(silent.session, inode)]
    assert ann.lock(inode, EXCLUSIVE, 8, 9) is Code.NO_LOCKS


def test_locks_that_an_heir_cannot_take_count_as_revoked(cluster):
    inode, silent, ann, _ = scene(cluster)
    ann.lock(inode, EXCLUSIVE, 2, 5)
    cluster.do(InheritSession(ann.session, silent.session))
    assert LocksRevoked(silent.session, inode) in cluster.effects


@pytest.mark.parametrize("cause", ["request", "waiting-request", "test", "heir"])
def test_the_next_holder_learns_that_a_silent_writer_has_lost_its_lock(cluster, cause):
    """The silent session may still be writing."""
    inode, silent, ann, bob = scene(cluster)
    if cause == "test":
        cluster.do(RevokeLocks(inode, [silent.session]))
    elif cause == "heir":
        ann.lock(inode, EXCLUSIVE, 2, 5)
        cluster.do(InheritSession(ann.session, silent.session))
    assert bob.lock(inode, EXCLUSIVE, 0, 1, wait=cause == "waiting-request") == "held"
    assert bob.answer.after_loss


def test_late_and_invalid_entries_change_nothing(cluster):
    inode, silent, ann, bob = scene(cluster)
    ann.lock(inode, EXCLUSIVE, 2, 5)
    before = cluster.everything()
    cluster.do(RevokeLocks(inode, [ann.session, -1]))
    cluster.do(InheritSession(bob.session, ann.session))
    for number in (-1, 0, silent.session, 2**64 - 1):
        cluster.do(SilenceSession(number, []))
        cluster.do(InheritSession(number, silent.session))
        cluster.do(RevokeLocks(number, [silent.session]))
    assert silent.lock(inode, EXCLUSIVE, 8, 9) is Code.SESSION_EXPIRED
    assert cluster.everything() == before


def test_a_recovery_ends_silent_sessions(cluster):
    scene(cluster)
    state = founded(cluster.state)
    assert (state.tables.sessions.silent.count(), state.totals.locks_held) == (0, 0)
    assert check(state) == []


@pytest.mark.parametrize("prefix", [keys.SILENT, keys.SILENT_FILES])
def test_the_check_finds_a_missing_record(new_cluster, prefix):
    _, silent, *_ = scene(cluster := new_cluster())
    cluster.state.tables.kv.delete(keys.numbered(prefix, silent.session))
    assert "silent sessions" in str(check(cluster.state))
