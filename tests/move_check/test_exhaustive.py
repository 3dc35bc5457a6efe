"""The two-phase commit of a move is safe and ends, in all interleavings."""

import pytest
from tidefs.fs.messages.referrals import MoveProgress, Phase
from tidefs.fs.messages.volumes import VolumeState
from tidefs.metaserver.state import move_protocol as protocol
from tidefs.metaserver.state.move_protocol import Standing, after_answer
from tidefs.tests.tiers import full

from .model import ViolationError, explore

pytestmark = pytest.mark.smoke


@pytest.mark.parametrize("attempts", [2, full(3)])
def test_one_cluster_has_the_volume_and_all_writes(attempts):
    worlds = explore(attempts)
    ends = {(one.path, len(one.moves)) for one in worlds if one.is_settled}
    assert {("source", attempts), ("target", attempts), ("target", 1)} <= ends


def answering(case, standing):
    return lambda *given: standing if given == case else after_answer(*given)


DEFECTS = {
    "one vote commits": ("_counted", lambda _: MoveProgress(Phase.COMMITTED), "write is lost"),
    "a timeout undoes a commit": ("after_abort", lambda _: MoveProgress(Phase.ABORTED), "lost|two"),
    "the home forgets a commit": ("may_forget", lambda one: one is not Phase.OPEN, "stale|two"),
    "leases outlast the move": ("may_report", lambda *_, **__: True, "stale"),
    "a late request replaces a vote": ("may_join", lambda _: True, "stale|lost|two"),
    "the home has no timeout": ("after_abort", lambda progress: progress, "never finish"),
    "the source gives up alone": (
        "after_answer",
        answering((VolumeState.FROZEN, Phase.OPEN), Standing(VolumeState.ACTIVE, False)),
        "write is lost",
    ),
    "the target does not wait for the source": (
        "after_answer",
        answering((VolumeState.PREPARED, Phase.COMMITTED), Standing(VolumeState.ACTIVE, True)),
        "stale",
    ),
}


@pytest.mark.parametrize("defect", DEFECTS)
def test_the_check_finds_a_seeded_defect(defect, monkeypatch):
    name, function, violation = DEFECTS[defect]
    monkeypatch.setattr(protocol, name, function)
    with pytest.raises(ViolationError, match=violation):
        explore(2)
