"""The timeline diagram shows order and concurrency correctly, and its elements do not collide."""

from itertools import combinations, pairwise
from xml.etree import ElementTree

import pytest
from hypothesis import given
from tidefs.deploy.fstest.semantics.model import Event, Run
from tidefs.deploy.fstest.semantics.steps import disconnects, reconnects
from tidefs.deploy.fstest.semantics.svg import drawn
from tidefs.deploy.fstest.semantics.timeline import (
    GAP,
    LABEL_CHARACTERS,
    LABEL_WIDTH,
    LINE,
    lay_out,
    width_of,
)
from tidefs.tests.client.litmus.results import FRESH, RACE, STALE, runs


def placed(run, mounts=4):
    """Return the timeline, and each step of a mount paired with its bar."""
    timeline = lay_out(run, mounts)
    steps = [event for event in run.events if event.who is not None]
    return timeline, list(zip(steps, timeline.bars, strict=True))


@given(runs())
def test_earlier_steps_are_drawn_higher(run):
    """Starts and ends are in chronological order, so bars overlap when their steps did."""
    _, steps = placed(run)
    for (one, bar), (other, beside) in combinations(steps, 2):
        if one.ended_us < other.began_us:
            assert bar.bottom < beside.top
        if one.began_us < other.began_us:
            assert bar.top < beside.top
        if one.began_us < other.ended_us and other.began_us < one.ended_us:
            assert bar.top < beside.bottom
            assert beside.top < bar.bottom


@given(runs())
def test_elements_do_not_collide(run):
    timeline, steps = placed(run)
    for event, bar in steps:
        assert bar.x == timeline.lines[event.who].x
        assert bar.bottom - bar.top >= LINE * len(bar.texts)
        assert all(len(text.description + text.value) <= LABEL_CHARACTERS for text in bar.texts)
    by_x = sorted(line.x for line in timeline.lines if line.name != "servers")
    left = [x for x in by_x if x < timeline.lines[-1].x]
    for one, other in combinations(left, 2):
        assert other - one > LABEL_WIDTH, "the label of the right one is between them"
    for (one, bar), (other, beside) in combinations(steps, 2):
        if one.who == other.who and one.ended_us < other.began_us:
            assert beside.top - bar.bottom >= GAP


@given(runs())
def test_all_elements_are_within_the_bounds(run):
    timeline, _ = placed(run)
    assert timeline.width == width_of(4)
    for bar in timeline.bars:
        assert LABEL_WIDTH <= bar.label_x <= timeline.width
        assert bar.label_left or bar.label_x + LABEL_WIDTH <= timeline.width
        assert 0 < bar.top < bar.bottom < timeline.height
    for exchange in timeline.round_trips:
        assert 0 < exchange.top < exchange.bottom < timeline.height
        assert exchange.to_x == timeline.lines[-1].x
    for top, bottom in timeline.bands:
        assert 0 < top < bottom < timeline.height
    ys = [moment.y for moment in timeline.moments]
    assert all(other - one >= LINE for one, other in pairwise(ys))


def test_round_trips_are_drawn_at_their_steps():
    timeline, steps = placed(STALE, 2)
    asked = {(exchange.x, exchange.top): exchange.trips for exchange in timeline.round_trips}
    for event, bar in steps:
        assert asked.get((bar.x, bar.top), 0) == sum(event.trips.values())
    assert [mark.description for mark in timeline.marks] == ["the leader is killed"]
    assert [bar.measured for bar in timeline.bars] == [False] * 6 + [True]
    assert timeline.bars[-1].texts[-1].description == "560 times in 3,000 ms"


def test_the_value_read_is_a_separate_text_element():
    timeline = lay_out(STALE, 2)
    assert [text.value for text in timeline.bars[1].texts] == ["old", ""]
    assert [text.description for text in timeline.bars[1].texts] == ["reads x: ", "0.1 ms"]


def test_a_race_has_a_band_and_its_round_trips_span_all_steps():
    timeline, steps = placed(RACE, 2)
    ((top, bottom),) = timeline.bands
    for _, bar in steps:
        assert top < bar.top < bar.bottom < bottom
    for exchange in timeline.round_trips:
        bars = [bar for bar in timeline.bars if bar.x == exchange.x]
        assert (exchange.top, exchange.bottom) == (bars[0].top, bars[-1].bottom)
        assert exchange.description == "2 trips"
    assert not lay_out(STALE, 2).bands


def test_a_disconnected_mount_has_a_different_line_until_it_reconnects():
    words = [
        "opens x",
        disconnects().description,
        "writes B to x",
        reconnects().description,
        "reads x",
    ]
    events = [Event(1, text, "", at * 10, at * 10 + 5) for at, text in enumerate(words)]
    timeline = lay_out(Run("old", {}, events), 2)
    (absence,) = timeline.absences
    _, leaves, writes, returns, _ = timeline.bars
    assert absence.x == timeline.lines[1].x
    assert leaves.bottom == absence.top < writes.top < writes.bottom < absence.bottom == returns.top
    assert drawn(timeline, "").count('class="away"') == 1
    assert not lay_out(STALE, 2).absences


@pytest.mark.parametrize("mounts", [2, 3, 4])
def test_times_count_from_the_first_step(mounts):
    later = [event._replace(began_us=event.began_us + 5_000) for event in FRESH.events]
    timeline = lay_out(FRESH._replace(events=later), mounts)
    assert [moment.description for moment in timeline.moments] == ["0.0 ms"]


@given(runs())
def test_the_drawing_is_a_document(run):
    root = ElementTree.fromstring(drawn(lay_out(run, 4), 'who < what & "why"'))
    assert root.find("title").text == 'who < what & "why"'
    told = ["".join(text.itertext()) for text in root.iter("text")]
    assert {"A", "B", "C", "D", "servers"} <= set(told)
    for event in run.events:
        assert any(event.description.split()[-1] in text for text in told)
