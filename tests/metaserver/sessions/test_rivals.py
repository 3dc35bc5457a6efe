"""Which sessions have a rival, and what the client makes of the statements."""

from tidefs.client.servers.known_rivals import KnownRivals
from tidefs.fs.messages.meta import Rivalry
from tidefs.metaserver.sessions.rivals import Rivals


def table(*sessions):
    told = []
    return Rivals(sessions, lambda session, rivalry: told.append((session, rivalry.exists))), told


def test_only_the_first_rival_and_the_last_are_announced():
    rivals, told = table()
    for session, client in (1, 7), (2, 7), (3, 8), (4, 9):
        rivals.add(session, client)
    assert told == [(1, True), (2, True)]
    for session in 3, 4, 5:
        rivals.remove(session)
    assert told[2:] == [(1, False), (2, False)]


def test_sessions_of_an_earlier_leader_are_rivals_until_they_name_one_client():
    rivals, told = table(1, 2)
    rivals.add(1, 7)
    assert rivals.now.exists
    rivals.add(2, 7)
    assert told == [(1, False)]


def test_sessions_that_name_no_client_are_rivals():
    rivals, _ = table()
    rivals.add(1, 0)
    rivals.add(2, -1)
    assert rivals.now.exists


def test_a_late_reply_does_not_undo_a_notice_of_the_same_leader():
    known = KnownRivals()
    known.learn(Rivalry(4, exists=True))
    known.learn(Rivalry(3, exists=False))
    assert known.exist
    known.linking()
    known.learn(Rivalry(1, exists=False))
    assert not known.exist
