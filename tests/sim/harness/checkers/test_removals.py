"""The rules of ``removals.py``, on the history of `cp a b && rm a`."""

from math import inf

import pytest

from .conditions import ViolationError
from .removals import EMPTY, Change, Copy, check


def moved(*, lost_s=inf, saved_s=inf, removal_lost_s=inf):
    removal = {"call": ("unlink", b"a"), "applied_s": 25 if removal_lost_s == inf else inf}
    return [
        Change("a", 1, "c0", 1, 2, is_synced=True, sent_s=2, applied_s=2),
        Change("b", 2, "c0", 3, 4, lost_s, sent_s=30, saved_s=saved_s),
        Change("a", None, "c0", 5, 6, removal_lost_s, sent_s=30, **removal),
    ]


def theirs(name, began_s=10):
    return Change(name, 3, "c1", began_s, 11, is_synced=True, sent_s=11, applied_s=began_s)


def test_a_removal_needs_its_predecessors_in_a_durable_place():
    check(moved(), {"b": 2})
    check(moved(lost_s=20, saved_s=21), {}, salvaged={2})
    check([*moved(), theirs("b")], {"b": 3}, [Copy("b", 2)])
    for changes, salvaged in (
        (moved(lost_s=20, saved_s=26), {2}),
        (moved(lost_s=20, saved_s=21), ()),
    ):
        with pytest.raises(ViolationError, match="is applied after the loss of version 2"):
            check(changes, {}, salvaged=salvaged)


def test_a_removal_must_have_seen_a_synced_version():
    check([*moved(), theirs("a", began_s=5.5)], {"b": 2})
    with pytest.raises(ViolationError, match="no call that saw it"):
        check([*moved(), theirs("a")], {"b": 2})


def test_each_loss_must_reach_salvage():
    check(moved(lost_s=20, removal_lost_s=20), {"a": 1}, salvaged={2})
    for changes in moved(lost_s=20), moved(removal_lost_s=20):
        with pytest.raises(ViolationError, match="salvage has not received it"):
            check(changes, {"a": 1}, salvaged={2})
    with pytest.raises(ViolationError, match="nor in salvage"):
        check(moved(lost_s=20, removal_lost_s=20), {"a": 1})


def test_an_unseen_version_needs_a_listed_copy_with_its_data():
    changes = [*moved()[:2], Change("b", EMPTY, "c0", 3.1, 3.2, sent_s=30), theirs("b")]
    found = {"a": 1, "b": 3}
    check(changes, found, [Copy("b", 2)])
    for copies, message in (
        ([], "nor in a copy"),
        ([Copy("b", EMPTY)], "nor in a copy"),
        ([Copy("b", 1)], "which it never had"),
        ([Copy("b", 2, is_reported=False)], "not listed"),
    ):
        with pytest.raises(ViolationError, match=message):
            check(changes, found, copies)
    changes[1].applied_s = 8
    check(changes, found)
