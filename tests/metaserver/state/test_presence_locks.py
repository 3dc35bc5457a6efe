"""A presence lock confines the range locks of its file to one session."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.locks import LockKind, SetLock
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import EndSession, InheritSession, SilenceSession

from ..lockers import EXCLUSIVE, SHARED, Process

SQLITE, LMDB = (b"db-shm", 128), (b"lock.mdb", 0)


def started(cluster, name, byte):
    """A file whose first user has initialised it, a process of that session, and one of another."""
    inode = cluster.file(name)
    here, there = cluster.session(b"%16d" % 1), cluster.session(b"%16d" % 2)
    first = Process(cluster, here)
    assert first.lock(inode, EXCLUSIVE, byte, byte + 1) == "held"
    return inode, first, Process(cluster, here, 2), Process(cluster, there, 3)


def running(cluster, name, byte):
    inode, first, *others = started(cluster, name, byte)
    assert first.lock(inode, SHARED, byte, byte + 1) == "held"
    return inode, first, *others


@pytest.mark.parametrize(("name", "byte"), [SQLITE, LMDB, (b"db-lock", 0)])
def test_another_session_is_shut_out_until_the_last_user_has_left(cluster, name, byte):
    inode, first, second, remote = running(cluster, name, byte)
    assert second.test(inode, EXCLUSIVE, byte, byte + 1) == (SHARED, byte, byte + 1, 41)
    assert second.lock(inode, SHARED, byte, byte + 1, wait=True) == "held"
    first.unlock(inode)
    assert remote.test(inode, SHARED, 7, 8) == (EXCLUSIVE, 0, LOCK_END, 42)
    assert remote.lock(inode, SHARED, byte, byte + 1, wait=True) is Code.WOULD_BLOCK
    assert remote.lock(inode, SHARED, 7, 8) is Code.WOULD_BLOCK
    ticket = remote.lock(inode, SHARED, 7, 8, wait=True)
    assert not check(cluster.state)
    assert second.unlock(inode) == [(remote.session, ticket)]
    assert first.lock(inode, SHARED, 7, 8) == "held"


@pytest.mark.parametrize(("name", "byte"), [(b"db-shm", 0), (b"db", 128), (b"block.mdb", 0)])
def test_other_names_and_bytes_are_shared(cluster, name, byte):
    inode, _, _, remote = running(cluster, name, byte)
    assert remote.lock(inode, SHARED, byte, byte + 1) == "held"


def test_of_two_sessions_that_start_at_once_the_second_does_not_queue(cluster):
    inode, first, second, remote = started(cluster, *LMDB)
    assert remote.lock(inode, SHARED, 0, 1, wait=True) is Code.WOULD_BLOCK
    ticket = second.lock(inode, SHARED, 0, 1, wait=True)
    assert first.unlock(inode) == [(second.session, ticket)]
    assert remote.lock(inode, SHARED, 7, 8) is Code.WOULD_BLOCK


@pytest.mark.parametrize("is_silent", [True, False])
def test_only_a_process_that_initialises_the_memory_follows_a_dead_machine(cluster, is_silent):
    inode, first, _, remote = running(cluster, *LMDB)
    assert remote.lock(inode, EXCLUSIVE, 0, 1) is Code.WOULD_BLOCK
    session = first.session
    cluster.do(SilenceSession(session, [inode]) if is_silent else EndSession(session, True))
    assert remote.lock(inode, SHARED, 0, 1, wait=True) is Code.WOULD_BLOCK
    assert remote.lock(inode, EXCLUSIVE, 0, 1) == "held"
    assert remote.answer.after_loss
    assert remote.lock(inode, SHARED, 0, 1) == "held"


def test_reclaimed_locks_stay_confined(cluster):
    inode, first, _, remote = running(cluster, *SQLITE)
    cluster.do(SilenceSession(first.session, [inode], protects=True))
    cluster.do(InheritSession(cluster.session(b"%16d" % 3), first.session))
    assert remote.test(inode, EXCLUSIVE, 128, 129)[0] is EXCLUSIVE
    assert not check(cluster.state)


def test_the_answer_names_the_files_of_the_database(cluster):
    database, log = cluster.file(b"db"), cluster.file(b"db-wal")
    _, first, _, _ = running(cluster, *SQLITE)
    assert first.answer.database == (log, database)


@pytest.mark.parametrize("is_alone", [True, False])
def test_a_mapped_downgrade_confines_any_file_and_never_fails(cluster, is_alone):
    inode, first, _, remote = started(cluster, b"memory", 5)
    assert is_alone or remote.lock(inode, SHARED, 7, 8) == "held"
    assert first.ask(SetLock(inode, LockKind.RANGE, 1, SHARED, 5, 6, False, 41, True)).token
    assert remote.lock(inode, SHARED, 5, 6) == (Code.WOULD_BLOCK if is_alone else "held")
    assert first.ask(SetLock(inode, LockKind.RANGE, 1, True, 5, 6, False, 41, True)) is Code.INVALID
