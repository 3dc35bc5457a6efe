"""The lock ledger detects the violations of a lock table, whatever their cause."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from tidefs.fs.attributes import Attributes
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.locks import LockAnswer, LockKind, SetLock, Unlock
from tidefs.metaserver.state.effects import LocksGranted, LocksRevoked, SilenceEnded
from tidefs.metaserver.state.entries import (
    EndProtection,
    EndSession,
    InheritSession,
    SilenceSession,
)
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.checkers.conditions import ViolationError
from tidefs.tests.sim.harness.checkers.lock_book import Belief, Book, Client
from tidefs.tests.sim.harness.checkers.lock_ledger import Ledger, Owner, Range
from tidefs.tests.sim.harness.checkers.lock_watch import LockWatch
from tidefs.tests.sim.harness.trace import Trace

A, B, C = (Owner(LockKind.RANGE, session, 1) for session in (1, 2, 3))
ATTRIBUTES: Attributes = None  # type: ignore[assignment]


def lock(who, start=0, end=LOCK_END, *, exclusive=True, inode=7):
    return Range(who, inode, exclusive, start, end)


def told(*steps):
    """Run steps of the form (name, arguments), and return the first violation."""
    ledger = Ledger()
    for name, *arguments in steps:
        for wrong in (*(getattr(ledger, name)(*arguments) or ()), *ledger.findings()):
            return wrong
    return None


def test_waiting_for_a_held_lock_is_valid():
    assert not told(
        ("granted", 1, lock(A), 1),
        ("queued", 2, lock(B), 2),
        ("queued", 3, lock(C, exclusive=False), 3),
        ("unlocked", lock(A, 0, 10)),
        ("unlocked", lock(B)),
    )


def test_shared_and_adjacent_locks_do_not_conflict():
    assert not told(
        ("granted", 1, lock(A, 0, 10, exclusive=False), 1),
        ("granted", 2, lock(B, 5, 15, exclusive=False), 2),
        ("granted", 3, lock(C, 15, 16), 3),
        ("granted", 4, lock(A, 0, 16, exclusive=False, inode=8), 4),
    )


def test_conflicting_grants_are_detected():
    assert "though" in told(("granted", 1, lock(A, 0, 10), 1), ("granted", 2, lock(B, 9, 10), 2))


def test_a_wrong_token_is_detected():
    assert "token 1" in told(("granted", 2, lock(A), 1))
    assert not told(("granted", 1, lock(A), 1), ("granted", 2, lock(A, 3, 4), 1))


def test_an_overtaken_waiter_is_detected():
    held, first, second = lock(A), lock(B), lock(C)
    steps = [("granted", 1, held, 1), ("queued", 2, first, 2), ("queued", 3, second, 3)]
    ledger = Ledger()
    for name, *arguments in steps:
        assert not list(getattr(ledger, name)(*arguments))
    ledger.unlocked(held)
    assert "served before" in next(ledger.served(4, C.session, 3, 4))


def test_a_waiter_may_be_overtaken_by_the_owner_it_waits_for():
    """B waits for A's lock, and A requests more of the file: A cannot queue behind B."""
    ledger = Ledger()
    assert not list(ledger.granted(1, lock(A, 0, 10), 1))
    assert not list(ledger.queued(2, lock(B, 0, 20), 2))
    assert not list(ledger.granted_at_once(3, lock(A, 0, 20), 3))


def test_a_waiter_without_a_conflict_is_detected():
    assert "nothing is in its way" in told(
        ("granted", 1, lock(A), 1), ("queued", 2, lock(B), 2), ("unlocked", lock(A))
    )
    assert "nothing is in its way" in told(
        ("granted", 1, lock(A), 1), ("queued", 2, lock(B), 2), ("ended", A.session)
    )


def test_a_deadlock_is_detected():
    assert "deadlock" in told(
        ("granted", 1, lock(A, 0, 1), 1),
        ("granted", 2, lock(B, 1, 2), 2),
        ("queued", 3, lock(A, 1, 2), 3),
        ("queued", 4, lock(B, 0, 1), 4),
    )


def test_a_deadlock_of_three_owners_is_predicted():
    ledger = Ledger()
    for index, who in enumerate((A, B, C)):
        assert not list(ledger.granted(index, lock(who, index, index + 1), index))
    assert not list(ledger.queued(4, lock(A, 1, 2), 4))
    assert not ledger.closes_circle(lock(C, 1, 2))
    assert not list(ledger.queued(5, lock(B, 2, 3), 5))
    assert ledger.closes_circle(lock(C, 0, 1))


def test_a_grant_for_an_unknown_ticket_is_detected():
    assert "which is None" in told(("served", 5, 1, 4, 5))


# --- from the log to the ledger ----------------------------------------------------------------


def watch(*entries, compare=None, leases=()):
    """Entries: (session, request, reply, effects); they are numbered from 1."""

    async def main():
        found = LockWatch(Trace())
        with ExitStack() as stack:
            for host, session, left_ns in leases:
                lease = SimpleNamespace(session=session, lease_until_ns=left_ns)
                stack.enter_context(found.connected(host, lease, lambda: 0))
            for index, (session, request, reply, effects) in enumerate(entries, 1):
                found.carried_out(index, session, request, reply, effects)
        if compare is not None:
            found.compare(compare)
        return found

    return determinism.run(main, 1)


def ask(session, *, wait=True, token=0, ticket=0, effects=(), kind=LockKind.WHOLE, exclusive=True):
    request = SetLock(7, kind, 1, exclusive, 0, LOCK_END, wait, 1)
    return session, request, LockAnswer(token, ticket, ATTRIBUTES, after_loss=False), effects


def test_log_entries_update_the_ledger():
    give = (1, Unlock(7, LockKind.WHOLE, 1, 0, LOCK_END), None, [LocksGranted(2, [(2, 3)])])
    second = Range(Owner(LockKind.WHOLE, 2, 1), 7, True, 0, LOCK_END)
    watch(ask(1, token=1), ask(2, ticket=2), give, compare=[second])
    with pytest.raises(ViolationError, match="the state has also"):
        watch(ask(1, token=1), compare=[second])
    with pytest.raises(ViolationError, match="nothing is in its way"):
        watch(ask(1, token=1), ask(2, ticket=2), (*give[:3], []))


def test_a_session_that_expires_within_its_lease_is_detected():
    end = (0, EndSession(5, expired=True), None, [])
    watch(end, leases=[("a", 5, 0), ("b", 6, 1)])
    watch((0, EndSession(5, expired=False), None, []), leases=[("a", 5, 1)])
    with pytest.raises(ViolationError, match=r"session 5 is ended .* before a has to doubt it"):
        watch(end, leases=[("a", 5, 1)])


def silence(*effects, protects=False):
    return 0, SilenceSession(1, [], protects), None, effects


READER = ask(2, ticket=2, exclusive=False)


def test_a_reader_may_wait_for_a_protected_session():
    watch(ask(1, token=1), READER, silence(protects=True))


def test_locks_follow_a_silent_session_to_its_heir():
    inherit = 0, InheritSession(3, 1), None, [SilenceEnded(1, heir=3)]
    moved = Range(Owner(LockKind.WHOLE, 3, 1), 7, True, 0, LOCK_END)
    entries = ask(1, token=1), ask(1, token=2, kind=LockKind.APPEND), silence()
    watch(*entries, inherit, compare=[moved])
    watch(
        *entries,
        ask(2, token=4, effects=[LocksRevoked(1, 7)]),
        inherit,
        compare=[moved.in_session(2)],
    )


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        ([silence(LocksRevoked(1, 7))], "nobody needs them"),
        ([ask(2, token=2, effects=[LocksRevoked(1, 7)])], "is not silent"),
        ([ask(2, ticket=2), silence()], "for a silent session"),
        ([ask(2, ticket=2), silence(protects=True)], "for a silent session"),
        ([READER, silence(protects=True), (0, EndProtection(1), None, [])], "for a silent session"),
        ([READER, silence(LocksRevoked(1, 7), protects=True)], "for a reader"),
    ],
)
def test_a_needless_or_missing_revocation_is_detected(entries, message):
    with pytest.raises(ViolationError, match=message):
        watch(ask(1, token=1), *entries)


def test_a_conflict_during_a_request_is_recorded():
    wanted = lock(Owner(LockKind.WHOLE, 2, 1))

    async def main():
        found = LockWatch(Trace())
        with found.asking(wanted) as at_no_time:
            pass
        with found.asking(wanted) as for_a_moment:
            found.carried_out(1, *ask(1, token=1))
            found.carried_out(2, 1, Unlock(7, LockKind.WHOLE, 1, 0, LOCK_END), None, [])
        return at_no_time.blocked, for_a_moment.blocked, for_a_moment.in_circle

    assert determinism.run(main, 1) == (False, True, False)


# --- the beliefs of clients --------------------------------------------------------------------


def client(session, until_ns):
    return Client(SimpleNamespace(session=session, lease_until_ns=until_ns), lambda: 10)


def test_a_lock_unknown_to_the_metaservers_is_detected():
    ledger = Ledger()
    book = Book(ledger)
    assert not list(ledger.granted(1, lock(A), 1))
    book.begin(Belief("a", client(1, 11), lock(A), 1))
    ledger.ended(A.session)
    with pytest.raises(ViolationError, match="no metaserver knows"):
        book.look()


def test_a_belief_counts_in_the_session_that_has_reclaimed_its_lock():
    ledger = Ledger()
    book = Book(ledger)
    assert not list(ledger.granted(1, lock(A), 1))
    book.begin(Belief("a", client(9, 11), lock(A), 1))
    ledger.reclaimed(A.session, 9)
    book.look()
    ledger.unlocked(lock(A).in_session(9))
    with pytest.raises(ViolationError, match="no metaserver knows"):
        book.look()


def test_two_clients_that_assume_conflicting_locks_are_detected():
    ledger = Ledger()
    book = Book(ledger)
    assert not list(ledger.granted(1, lock(A), 1))
    book.begin(Belief("a", client(1, 11), lock(A), 1))
    assert list(ledger.granted(2, lock(B), 2))  # the book's check is independent of the ledger's
    with pytest.raises(ViolationError, match="at once"):
        book.begin(Belief("b", client(2, 11), lock(B), 2))


@pytest.mark.parametrize("doubtful", [client(1, 10), client(9, 11)], ids=["old", "another"])
def test_a_client_without_a_valid_session_lease_may_be_wrong(doubtful):
    ledger = Ledger()
    book = Book(ledger)
    assert not list(ledger.granted(1, lock(B), 1))
    book.begin(Belief("a", doubtful, lock(A), 1))
    book.begin(Belief("b", client(2, 11), lock(B), 2))


def test_tokens_increase():
    ledger = Ledger()
    book = Book(ledger)
    assert not list(ledger.granted(1, lock(A), 1))
    book.begin(Belief("a", client(1, 11), lock(A), 5))
    book.end("a", lock(A))
    ledger.unlocked(lock(A))
    assert not list(ledger.granted(2, lock(B), 2))
    with pytest.raises(ViolationError, match="under the token 5, and before it"):
        book.begin(Belief("b", client(2, 11), lock(B), 5))
