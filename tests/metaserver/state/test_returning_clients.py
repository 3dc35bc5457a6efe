"""What the state retains for clients that return: replies, terms and content versions."""

from types import SimpleNamespace

import pytest
from tidefs.fs.attributes import was_only_invalidated
from tidefs.fs.codec import unpack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import GetReply, Position, Publish, Punch, SetAttributes, StoredReply
from tidefs.metaserver.service.silent_sessions import SilentRequests
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import (
    DoubtChunks,
    EndSession,
    LogEntry,
    NameTerm,
    Noop,
    StartSession,
)
from tidefs.metaserver.state.tables import sessions
from tidefs.tests.metaserver.conftest import Cluster
from tidefs.tests.metaserver.state.commits import written

UNKNOWN, NEVER = StoredReply(is_known=False), StoredReply(is_known=True)


def used_session(cluster, letter=b"a", *, retains=True):
    session = cluster.do(StartSession(letter * 16, "host", 1, True, retains)).session
    cluster.apply(SetAttributes(ROOT, mode=0o700), session=session, sequence=2)
    return session


def ask(cluster, session, sequence=2, machine=0):
    manager = SimpleNamespace(expire_now=lambda one: cluster.do(EndSession(one, True)))
    silence = SimpleNamespace(applies_to=lambda one: False)
    limits = SimpleNamespace(limits=lambda peer: SimpleNamespace(number=machine))
    leader = SimpleNamespace(state=cluster.state, driver=None, sessions=manager, silence=silence)
    return SilentRequests(leader, limits).get_reply(GetReply(session, 0, sequence), None).message


def test_a_request_counts_as_not_applied_only_after_its_session(cluster):
    session = used_session(cluster)
    with pytest.raises(TideError) as refusal:
        ask(cluster, session, 3)
    assert refusal.value.code is Code.BUSY
    assert (ask(cluster, session, 1), ask(cluster, session, 3)) == (UNKNOWN, NEVER)
    assert ask(cluster, session).fields


def test_other_sessions_are_neither_shown_nor_ended(cluster):
    session, plain = used_session(cluster), used_session(cluster, b"b", retains=False)
    for asked in ((session, 2, 7), (session, 3, 7), (plain, 3), (-1,), (1 << 64,)):
        assert ask(cluster, *asked) == UNKNOWN


def test_the_session_that_ended_first_is_forgotten_first(monkeypatch):
    cluster = Cluster()
    monkeypatch.setattr(sessions, "RETAINED_SESSIONS_MAX", 1)
    live, last, first = (used_session(cluster, letter) for letter in (b"a", b"b", b"c"))
    cluster.do(EndSession(first, True))
    cluster.do(EndSession(last, False))
    assert [ask(cluster, one).is_known for one in (live, last, first)] == [True, True, False]
    assert check(cluster.state) == []


def test_a_history_contains_its_own_positions():
    cluster = Cluster()
    cluster.do(NameTerm(b"name"))
    terms, totals = cluster.state.tables.terms, cluster.state.totals
    term, index = totals.applied_term, totals.applied_index
    cluster.state.apply(LogEntry(index + 1, term + 1, 0, 0, 0, 0, Noop.METHOD, [], b""))
    assert terms.continues(Position(), 0)
    assert terms.continues(Position(term, b"name", index), 0)
    assert not terms.continues(Position(term, b"other", index), 99)
    for lost in (Position(term, b"name", index + 1), Position(term + 1, b"name", index)):
        assert not terms.continues(lost, 0)
        assert terms.continues(lost, recovery_term=99)


@pytest.mark.parametrize(
    "write",
    [
        lambda file: SetAttributes(file, size=1),
        lambda file: Punch(file, 0, 1, 0),
        lambda file: Publish(file, 0, 0, None, 0),
    ],
)
def test_only_a_write_changes_the_contents(cluster, write):
    _, file = written(cluster)
    before = cluster.state.attributes(file)
    cluster.do(DoubtChunks([1]))
    assert was_only_invalidated(before, cluster.do(SetAttributes(file, mtime_ns=1)).attributes)
    cluster.do(write(file))
    cluster.do(DoubtChunks([1]))
    assert not was_only_invalidated(before, cluster.state.attributes(file))


def test_a_file_from_version_3_has_no_content_version():
    old = Cluster(version=3)
    _, file = written(old)
    old.upgrade()
    assert len(unpack(old.state.tables.kv.get(keys.numbered(keys.INODE, file)))) == 20
    before = old.state.attributes(file)
    old.do(DoubtChunks([1]))
    assert was_only_invalidated(before, old.state.attributes(file))
