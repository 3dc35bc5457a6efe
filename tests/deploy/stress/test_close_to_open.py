"""Tests of the close-to-open checker, with valid and invalid histories."""

import pytest
from tidefs.deploy.fstest.stress.checkers.close_to_open import CloseToOpenHistory
from tidefs.deploy.fstest.stress.checkers.linearizability import SearchVerdict, check
from tidefs.tests.sim.harness.checkers.objects import tree

MINE, YOURS, THEIRS = 1, 2, 3


class OneRegister(CloseToOpenHistory):
    """One register, ``f/0``, written and read at whole seconds."""

    def writes(self, mount, value, at, closed=None):
        written = self.write(mount, "f/0", value, at)
        written.returned = at + 0.1
        if closed is not None:
            self.publish(mount, "f/", closed, closed + 0.1)

    def sees(self, mount, value, opened, at):
        self.read(mount, "f/0", value, opened, at, at + 0.1)

    def is_right(self):
        return not self.missed and check(self.operations(), tree()) is SearchVerdict.OK


@pytest.fixture
def history():
    history = OneRegister()
    history.writes(MINE, 1, 1, closed=2)
    return history


def test_an_open_after_a_close_sees_the_closed_data(history):
    history.writes(MINE, 2, 3, closed=5)
    history.sees(YOURS, 2, opened=6, at=7)
    assert history.is_right()
    history.sees(YOURS, 1, opened=6, at=8)
    assert not history.is_right()


def test_an_open_before_the_close_may_see_old_or_new_data(history):
    history.writes(MINE, 2, 3, closed=5)
    history.sees(YOURS, 1, opened=4, at=9)
    history.sees(THEIRS, 2, opened=4, at=5)
    assert history.is_right()


def test_unclosed_data_may_or_may_not_be_visible(history):
    history.writes(MINE, 2, 3)
    history.sees(YOURS, 1, opened=4, at=5)
    history.sees(YOURS, 2, opened=6, at=7)
    assert history.is_right()
    history.sees(THEIRS, 1, opened=8, at=9)  # a write that reached the servers cannot be undone
    assert not history.is_right()


def test_a_mount_sees_its_own_writes_at_once(history):
    history.writes(MINE, 2, 3)
    history.sees(MINE, 2, opened=2.5, at=4)
    history.sees(YOURS, 1, opened=5, at=6)
    assert history.is_right()
    history.sees(MINE, 1, opened=2.5, at=4)
    assert "which wrote 2" in history.missed[0].text


def test_a_write_reported_lost_may_still_take_effect(history):
    history.writes(MINE, 2, 3)
    history.lose(MINE)
    history.publish(MINE, "f/", 5, 6)
    history.sees(MINE, 1, opened=7, at=8)
    history.sees(YOURS, 2, opened=9, at=10)
    assert history.is_right()


def test_a_write_during_a_truncation_may_be_seen_twice(history):
    history.writes(MINE, 2, 3, closed=9)
    history.sees(YOURS, 2, opened=4, at=4.2)
    history.writes(YOURS, 3, 5, closed=6)
    history.sees(THEIRS, 3, opened=7, at=7.2)
    history.sees(THEIRS, 2, opened=10, at=11)
    assert not history.is_right()
    history.truncate("f/", 3.5, 3.8)
    assert history.is_right()
    history.sees(THEIRS, 3, opened=12, at=13)
    assert not history.is_right()


def test_data_that_was_never_written_is_a_violation(history):
    history.sees(YOURS, 7, opened=3, at=4)
    assert not history.is_right()


@pytest.mark.parametrize(
    ("now", "since"), [(3, 0), (4.5, 1.5), (5, 2), (20, 10.5), (40, 20.5), (200, 140)]
)
def test_the_time_to_live_of_attributes(history, now, since):
    """The time to live is the time since the last change (at 1 s), between 3 s and a minute."""
    assert history.cached_since("f/", now) == pytest.approx(since, abs=0.02 * (now - since) + 0.01)


def test_a_recent_change_shortens_the_time_to_live(history):
    history.writes(MINE, 2, 30, closed=31)
    assert history.cached_since("f/", 40) == pytest.approx(20.5, abs=0.5)
    assert history.cached_since("f/", 62) == pytest.approx(46, abs=0.5)
