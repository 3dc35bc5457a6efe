"""The rules of ``removals.py``, on the history of `cp a b && rm a`."""

import pytest

from .conditions import ViolationError
from .removals import Change, check


def moved(*, lost_s=float("inf"), removal_lost_s=float("inf")):
    return [
        Change("a", 1, "c0", 1, 2, is_synced=True, sent_s=2),
        Change("b", 2, "c0", 3, 4, lost_s, sent_s=30),
        Change("a", None, "c0", 5, 6, removal_lost_s, sent_s=30, call=("unlink", b"a")),
    ]


def test_a_removal_needs_its_predecessors():
    check(moved(), {"b": 2})
    check(moved(lost_s=20, removal_lost_s=20), {"a": 1})
    with pytest.raises(ViolationError, match="is applied after the loss of version 2"):
        check(moved(lost_s=20), {})


def test_a_removal_must_have_seen_a_synced_version():
    check([*moved(), Change("a", 3, "c1", 5.5, 11, is_synced=True)], {"b": 2})
    with pytest.raises(ViolationError, match="no call that saw it"):
        check([*moved(), Change("a", 3, "c1", 10, 11, is_synced=True)], {"b": 2})


def test_each_loss_must_reach_salvage():
    for changes in moved(lost_s=20), moved(removal_lost_s=20):
        with pytest.raises(ViolationError, match="salvage has not received it"):
            check(changes, {"a": 1})
