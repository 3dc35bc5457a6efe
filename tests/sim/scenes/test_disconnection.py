"""Tests of mounts that are partitioned from all servers, killed, and restarted offline."""

import random
from math import inf

import pytest
from tidefs.client.coda.disconnected.phases import State
from tidefs.tests.sim.command import run
from tidefs.tests.sim.harness.checkers.updates import Updates
from tidefs.tests.sim.harness.options import OFFLINE_FEATURES, Options


def updates(*changes):
    """Build updates from (host, since, answered, seen); ``answered`` None is an instant removal."""
    book = Updates()
    for host, since, answered, seen in changes:
        change = book.begin(host, "/a", since, seen, removes=answered is None)
        change.answered = since if answered is None else answered
    return book


def test_a_missing_update_is_detected():
    book = updates(("c0", 1, 2, ()), ("c1", 3, 4, (1,)))
    assert not list(book.wrong({"/a": [1, 2]}))
    assert not list(book.wrong({"/a": [1], "/a (conflict)": [2]}))
    assert "update 2 of c1 is nowhere" in next(book.wrong({"/a": [1]}))


def test_an_update_that_was_seen_and_removed_may_be_missing():
    assert not list(updates(("c0", 1, 2, ()), ("c1", 3, None, (1,))).wrong({}))
    assert list(updates(("c0", 1, 2, ()), ("c1", 3, None, ())).wrong({}))


def test_the_last_of_two_concurrent_writers_wins():
    assert not list(updates(("c0", 1, 4, ()), ("c1", 2, 3, ())).wrong({"/a": [1]}))


def test_a_simultaneous_change_of_another_file_or_offline_explains_no_loss():
    book = updates(("c0", 1, 4, ()), ("c1", 2, 3, ()))
    book.changes[1].path = "/b"
    assert "update 2 of c1 is nowhere" in next(book.wrong({"/a": [1]}))
    book.changes[1].path = "/a"
    book.timeline.states = [(0, "c0", State.DISCONNECTED)]
    assert "update 2 of c1 is nowhere" in next(book.wrong({"/a": [1]}))


def test_a_change_that_failed_long_ago_explains_no_loss():
    book = updates(("c0", 1, inf, ()), ("c1", 50, 51, ()))
    book.end("c0", 2)
    assert "update 2 of c1 is nowhere" in next(book.wrong({}))


def test_a_power_loss_excuses_zeros_only_in_the_file_that_was_being_written():
    book = updates(("c0", 1, 2, ()), ("c0", 3, 4, ()), ("c0", 5, inf, (2,)))
    book.lose_power("c0", lambda _inode: True)
    assert book.excuse_zeros([2])
    assert not book.excuse_zeros([1])


def test_a_connected_writer_may_win_during_a_reintegration():
    changes = ("c1", 1, 2, ()), ("c0", 5, 6, (1,)), ("c1", 21, 23, (1,))
    book = updates(*changes)
    book.timeline.states = [(3, "c0", State.DISCONNECTED), (20, "c0", State.REINTEGRATING)]
    book.timeline.states += [(22, "c0", State.CONNECTED)]
    assert not list(book.wrong({"/a": [1, 3]}))
    book.changes[2].since = 22.5
    assert "update 2 of c0 is nowhere" in next(book.wrong({"/a": [1, 3]}))
    book.changes[2].since, book.changes[2].answered = 18, 19
    assert "update 2 of c0 is nowhere" in next(book.wrong({"/a": [1, 3]}))


def test_a_removal_at_the_instant_of_the_disconnection_arrives_with_the_reintegration():
    book = updates(("c1", 1, 2, ()), ("c0", 3, None, (1,)), ("c1", 21, 23, (1,)))
    book.timeline.states = [(3, "c0", State.DISCONNECTED), (20, "c0", State.REINTEGRATING)]
    book.timeline.states += [(22, "c0", State.CONNECTED)]
    assert not list(book.wrong({}))
    book.changes[2].since = 22.5
    assert "update 2 of c1 is nowhere" in next(book.wrong({}))


def test_a_power_loss_drops_only_an_unsynced_suffix():
    book = updates(("c0", 1, 2, ()), ("c0", 3, 4, ()), ("c0", 5, 6, ()), ("c1", 7, 8, ()))
    book.sync(book.changes[0], 2)
    book.lose_power("c0", lambda _inode: True)
    assert not list(book.wrong({"/a": [1], "/d": [4]}))
    assert not list(book.wrong({"/a": [1], "/b": [2], "/d": [4]}))
    assert "update 2 of c0 is nowhere" in next(book.wrong({"/a": [1], "/c": [3], "/d": [4]}))
    assert not list(book.wrong({"/a": [1], "/c": [3], "/d": [4]}, [2]))
    assert "update 1 of c0 is nowhere" in next(book.wrong({"/d": [4]}))
    assert "update 4 of c1 is nowhere" in next(book.wrong({"/a": [1]}))


def test_a_duplicated_update_is_detected():
    book = updates(("c0", 1, 2, ()), ("c0", 3, 4, (1,)))
    assert "twice" in next(book.wrong({"/a": [1, 2], "/b": [1, 2]}))
    assert "twice" in next(book.wrong({"/a": [1, 2, 2]}))


@pytest.mark.timeout(300)
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3, marks=pytest.mark.ci),
        pytest.param(4, marks=pytest.mark.ci),
        pytest.param(5, marks=pytest.mark.ci),
        6,
    ],
)
def test_all_updates_are_applied_once_after_offline_work(seed):
    done = run("--mode", "coda", "--seeds", "1", "--first", str(seed), "--twice-every", "3")
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-2000:]


AUTHOR_SEEDS = (3, 14, 17, 20)


def test_the_seeds_of_the_quick_tier_have_every_feature():
    drawn = [
        Options.of_mode(
            "coda", random.Random(f"{seed} options"), random.Random(f"{seed} mounts")
        ).with_offline_features(random.Random(f"{seed} offline"))
        for seed in AUTHOR_SEEDS
    ]
    assert all(options.authors for options in drawn)
    assert all(any(getattr(options, name) for options in drawn) for name in OFFLINE_FEATURES)


@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", AUTHOR_SEEDS)
def test_authors_lose_no_version(seed):
    arguments = ("--first", str(seed), "--seeds", "1", "--jobs", "1", "--twice-every", "0")
    done = run("--mode", "coda", "--set", "random_links=0,progress=0", *arguments)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-2000:]
