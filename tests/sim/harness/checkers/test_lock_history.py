"""Tests of the lock model, on histories known to be valid or invalid."""

from tidefs.deploy.fstest.stress.checkers.linearizability import Operation, SearchVerdict, check
from tidefs.tests.sim.harness.checkers.history import History
from tidefs.tests.sim.harness.checkers.lock_objects import (
    BLOCKED,
    OK,
    Ended,
    Free,
    Holder,
    Holders,
    TryLock,
)
from tidefs.tests.sim.harness.checkers.objects import tree


def take(session, *, exclusive=True, whole=False, owner=0):
    return TryLock("k", session, owner, exclusive, whole)


def free(session, owner=0):
    return Free("k", session, owner)


def line(*operations):
    """A sequential history from (what, answer) pairs."""
    return [
        Operation("a", what, 10 * at, 10 * at + 5, answer)
        for at, (what, answer) in enumerate(operations)
    ]


def right(*operations):
    return check(operations, tree()) is SearchVerdict.OK


def wrong(*operations):
    return check(operations, tree()) is SearchVerdict.VIOLATION


def test_a_sequential_history():
    assert right(
        *line(
            (Holders("k"), ()),
            (take(1), 11),
            (take(1), 11),
            (take(2), BLOCKED),
            (Holders("k"), (Holder(1, 0, True, 11),)),
            (free(2), OK),
            (free(1), OK),
            (take(2, exclusive=False), 12),
            (take(1, exclusive=False), 13),
            (take(1), BLOCKED),
            (Holders("k"), (Holder(1, 0, False, 13), Holder(2, 0, False, 12))),
        )
    )


def test_conflicting_holders_are_a_violation():
    assert wrong(*line((take(1), 1), (take(2), 2)))
    assert wrong(*line((take(1, exclusive=False), 1), (take(2), 2)))
    assert wrong(*line((take(1), 1), (take(1, owner=1), 2)))


def test_a_refusal_without_a_holder_is_a_violation():
    assert wrong(*line((take(1), 1), (free(1), OK), (take(2), BLOCKED)))


def test_tokens_increase():
    assert right(*line((take(1), 1), (free(1), OK), (take(2), 2)))
    assert wrong(*line((take(1), 2), (free(1), OK), (take(2), 2)))
    assert wrong(*line((take(1), 2), (take(1), 3)))


def test_flock_releases_the_existing_lock_before_the_attempt():
    shared = [(take(1, exclusive=False), 1), (take(2, exclusive=False), 2)]
    tries = [(take(1, whole=True), BLOCKED), (Holders("k"), (Holder(2, 0, False, 2),))]
    assert right(*line(*shared, *tries))
    assert wrong(*line(*shared, (take(1), BLOCKED), tries[1]))


def test_a_lock_is_lost_only_with_its_session():
    assert wrong(*line((take(1), 1), (Holders("k"), ())))
    dies = Operation("a", Ended("k", 1), 7)
    assert right(dies, *line((take(1), 1), (Holders("k"), ())))
    assert right(dies, *line((take(1), 1), (take(2), 2)))
    assert wrong(dies, *line((take(1), 1), (take(2), 2), (free(1), OK)))


def test_a_lock_is_not_lost_before_its_session_can_have_ended():
    late = Operation("a", Ended("k", 1), 90)
    assert wrong(late, *line((take(1), 1), (take(2), 2)))


def test_an_answer_that_was_lost_may_be_any_token():
    lost = Operation("a", take(1), 1)
    assert right(lost, *line((take(2), BLOCKED), (Holders("k"), (Holder(1, 0, True, 5),))))
    assert right(lost, *line((take(2), 3)))


def test_locks_are_independent():
    assert right(*line((take(1), 1), (TryLock("l", 2, 0, True, False), 2)))


def test_a_session_end_is_recorded_with_its_possible_interval():
    history = History()
    history.returned(history.call("a", take(1)), 1)
    last = history.now
    history.returned(history.call("b", take(2)), 2)
    history.happened_since(last, "a", Ended("k", 1), OK)
    assert right(*history.operations())
    assert wrong(*[one for one in history.operations() if not isinstance(one.what, Ended)])
