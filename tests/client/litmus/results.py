"""Fixed results for the tests of the litmus reports."""

from hypothesis import strategies as st
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.model import (
    ExecutedStep,
    LitmusResult,
    LitmusRun,
    Message,
    MessageKind,
)

STALE = LitmusRun(
    "old",
    {"before": "old", "r": "old"},
    [
        ExecutedStep(1, "opens x", "", 0, 900, {"Lookup": 1, "Open": 1}),
        ExecutedStep(1, "reads x", "old", 1_000, 1_100, {}),
        ExecutedStep(0, "opens x to write", "", 2_000, 2_500, {"Open": 1}),
        ExecutedStep(0, "writes new to x", "", 2_600, 2_700, {}),
        ExecutedStep(0, "closes x", "", 2_800, 9_000, {"Commit": 1}),
        ExecutedStep(None, "the leader is killed", "", 9_100, 9_900),
        ExecutedStep(1, "reads x", "old", 10_000, 10_100, {}),
        ExecutedStep(
            1, "reads x repeatedly", "new", 10_200, 3_010_200, {"GetContent": 1}, attempts=560
        ),
    ],
    stale_us=3_000_123,
)
FRESH = LitmusRun(
    "new", {"r": "new"}, [ExecutedStep(1, "reads x", "new", 0, 800, {"GetContent": 1})], 0
)
UNMEASURED = STALE._replace(
    stale_us=None, events=[event._replace(trips=None) for event in STALE.events]
)
RACE = LitmusRun(
    "one sees",
    {"r1": "old", "r2": "new"},
    [
        ExecutedStep(0, "writes new to x", "", 0, 500, raced=True),
        ExecutedStep(1, "writes new to y", "", 100, 9_000, raced=True),
        ExecutedStep(0, "reads y", "old", 600, 700, {"Commit": 1, "GetContent": 1}, 2, raced=True),
        ExecutedStep(
            1, "reads x", "new", 9_100, 9_200, {"Commit": 1, "GetContent": 1}, 2, raced=True
        ),
    ],
)

OPEN = CATALOGUE["already-open"]
BUFFERING = CATALOGUE["store-buffering"]
ALL = [
    LitmusResult(OPEN, "uncached", "uncached", [FRESH]),
    LitmusResult(OPEN, "nfs", "strict", [FRESH, STALE, UNMEASURED]),
    LitmusResult(BUFFERING, "uncached", "uncached", [RACE]),
    LitmusResult(BUFFERING, "nfs", "nfs", [RACE, RACE._replace(outcome="none sees")]),
    LitmusResult(
        CATALOGUE["leader-dies"], "uncached", "uncached", [], "not tried: give --kill-leader"
    ),
    LitmusResult(CATALOGUE["leader-dies"], "nfs", "nfs", [], "not tried: give --kill-leader"),
]


@st.composite
def runs(draw, mounts=4):
    """Generate a run in which each mount acts sequentially and all mounts act concurrently."""
    events = []
    for who in [*range(mounts), None]:
        times = sorted(draw(st.lists(st.integers(0, 40), max_size=8)))
        for began, ended in zip(times[::2], times[1::2], strict=False):
            words = draw(st.sampled_from(["closes x", "opens, reads x", "a step with many words"]))
            seen = draw(st.sampled_from(["", "old", "new x3 old x5"]))
            trips = draw(st.sampled_from([None, {}, {"Open": 2}]))
            raced = who is not None and draw(st.booleans())
            events.append(ExecutedStep(who, words, seen, began, ended, trips, raced=raced))
    events.sort(key=lambda event: event.began_us)
    messages = [
        Message(
            draw(st.integers(0, mounts - 1)),
            at_us,
            draw(st.sampled_from([MessageKind.REQUEST, MessageKind.RECALL])),
            f"M{at}",
        )
        for at, at_us in enumerate(sorted(draw(st.lists(st.integers(0, 45), max_size=6))))
    ]
    return LitmusRun("old", {}, events, messages=messages)
