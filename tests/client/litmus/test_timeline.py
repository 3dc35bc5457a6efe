"""The timeline diagram shows order and concurrency correctly, and its elements do not collide."""

from itertools import combinations, pairwise
from xml.etree import ElementTree

from hypothesis import given
from tidefs.deploy.fstest.semantics.model import (
    ExecutedStep,
    LitmusRun,
    Message,
    MessageKind,
)
from tidefs.deploy.fstest.semantics.steps import disconnects, reconnects
from tidefs.deploy.fstest.semantics.svg import drawn
from tidefs.deploy.fstest.semantics.timeline import (
    ARROW_LINE,
    GAP,
    LABEL_CHARACTERS,
    LABEL_WIDTH,
    LINE,
    lay_out,
    width_of,
)
from tidefs.tests.client.litmus.results import RACE, STALE, runs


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
    assert all(0 < arrow.y < timeline.height for arrow in timeline.arrows)
    for top, bottom in timeline.bands:
        assert 0 < top < bottom < timeline.height


@given(runs())
def test_a_message_is_drawn_within_the_steps_during_which_it_was_sent(run):
    timeline, steps = placed(run)
    for message, arrow in zip(run.messages, timeline.arrows, strict=True):
        ends = timeline.lines[message.who].x, timeline.lines[-1].x
        assert (arrow.x, arrow.to_x) == (ends[::-1] if message.kind == MessageKind.RECALL else ends)
        for event, bar in steps:
            if event.began_us < event.ended_us:
                is_during = event.began_us <= message.at_us < event.ended_us
                assert (bar.top < arrow.y < bar.bottom) == is_during
    for one, other in pairwise(timeline.arrows):
        assert other.y - one.y > ARROW_LINE * len(other.texts)


def labels(messages, mode):
    timeline = lay_out(STALE._replace(messages=messages), 2, mode)
    return [" ".join(arrow.texts) for arrow in timeline.arrows]


def test_a_recall_breaks_a_callback_only_under_session_semantics():
    recall = [
        Message(1, 3_000, MessageKind.RECALL, "Recall", "x"),
        Message(1, 3_001, MessageKind.ANSWER, "Returned", "x"),
    ]
    assert labels(recall, "strict") == ["Recall x", "Returned"]
    assert labels(recall, "afs") == ["Recall x callback break", "Returned"]


def test_the_many_messages_of_a_poll_are_counted():
    polls = [
        Message(1, 20_000 + at, MessageKind.REQUEST, ("Lookup", "Open")[at % 2]) for at in range(99)
    ]
    assert labels(polls[:3], "nfs") == ["Lookup", "Open", "Lookup"]
    assert labels(polls, "nfs") == ["Lookup \xd750", "Open \xd749"]


def test_a_kill_and_a_poll_are_marked():
    timeline = lay_out(STALE, 2)
    assert [mark.description for mark in timeline.marks] == ["the leader is killed"]
    assert [bar.measured for bar in timeline.bars] == [False] * 6 + [True]
    assert [one.description for one in timeline.bars[-1].texts[-2:]] == ["560 times in", "3,000 ms"]


def test_the_value_read_is_a_separate_text_element():
    timeline = lay_out(STALE, 2)
    assert [text.value for text in timeline.bars[1].texts] == ["old", ""]
    assert [text.description for text in timeline.bars[1].texts] == ["reads x: ", "0.1 ms"]


def test_a_race_has_a_band():
    timeline, steps = placed(RACE, 2)
    ((top, bottom),) = timeline.bands
    for _, bar in steps:
        assert top < bar.top < bar.bottom < bottom
    assert not lay_out(STALE, 2).bands


def test_a_disconnected_mount_has_a_different_line_until_it_reconnects():
    words = [
        "opens x",
        disconnects().description,
        "writes B to x",
        reconnects().description,
        "reads x",
    ]
    events = [ExecutedStep(1, text, "", at * 10, at * 10 + 5) for at, text in enumerate(words)]
    timeline = lay_out(LitmusRun("old", {}, events), 2)
    (absence,) = timeline.absences
    _, leaves, writes, returns, _ = timeline.bars
    assert absence.x == timeline.lines[1].x
    assert leaves.bottom == absence.top < writes.top < writes.bottom < absence.bottom == returns.top
    assert drawn(timeline, "").count('class="away"') == 1
    assert not lay_out(STALE, 2).absences
    for_good = lay_out(LitmusRun("old", {}, events[:3]), 2)
    assert [one.bottom for one in for_good.absences] == [for_good.height]


@given(runs())
def test_the_drawing_is_a_document(run):
    root = ElementTree.fromstring(drawn(lay_out(run, 4), 'who < what & "why"'))
    assert root.find("title").text == 'who < what & "why"'
    told = ["".join(text.itertext()) for text in root.iter("text")]
    assert {"A", "B", "C", "D", "servers"} <= set(told)
    for event in run.events:
        assert any(event.description.split()[-1] in text for text in told)
