"""The leader's steps are safe and reach the goal, with a crash or a failover after each."""

import pytest
from msgspec.structs import replace
from tidefs.metaserver.raft import reconfiguration
from tidefs.metaserver.steering import planner, steps, voters
from tidefs.metaserver.steering.observation import Health
from tidefs.tests.tiers import full

from .search import WrongStepError, explore
from .world import Setting

pytestmark = pytest.mark.smoke

GROWING = Setting("abc", crashes=1, retirements=0)
ONE_HOST = Setting("abc", crashes=1, retirements=0, founders=3)
PAIR = Setting("ab", crashes=1, retirements=1, requests=1)
SPARE = Setting("abcd", crashes=1, retirements=1, settled=4)
SINGLE = Setting("abc", crashes=0, retirements=0, stays_single=True)


@pytest.mark.parametrize(
    "setting",
    [
        GROWING,
        ONE_HOST,
        PAIR,
        SPARE,
        SINGLE,
        full(Setting("abcd", crashes=1, retirements=1)),
        full(Setting("abcb", crashes=1, retirements=1, settled=3)),
        full(Setting("abcd", crashes=1, retirements=1, founders=3, settled=2)),
        full(Setting("abc", crashes=1, retirements=1, stays_single=True, requests=1)),
        full(Setting("abcde", crashes=2, retirements=0)),
        full(Setting("abcde", crashes=2, retirements=1, settled=4)),
        full(Setting("abcde", crashes=1, retirements=2, settled=5)),
        full(Setting("abcde", crashes=1, retirements=1, requests=1, settled=5)),
    ],
    ids=lambda setting: "-".join(map(str, setting)),
)
def test_every_step_is_safe_and_the_goal_is_reached(setting):
    assert explore(setting) > 30


def seeing(**changes):
    """A planner whose observation is falsified."""

    def defect(next_steps):
        return lambda goal, seen: next_steps(
            goal, seen._replace(**{name: change(seen) for name, change in changes.items()})
        )

    return defect


def mistaking(health, other):
    return seeing(
        health=lambda seen: {
            server: other if found is health else found for server, found in seen.health.items()
        }
    )


def _without_joint(plan_change):
    def planned(*arguments):
        group = plan_change(*arguments)
        return reconfiguration.after_joint(group) if group.voters_before else group

    return planned


def _skipping_key(revocation):
    def skipped(goal, retirement, seen):
        step = revocation(goal, retirement, seen)
        if isinstance(step, steps.AwaitAuthority) and not retirement.generation:
            running = replace(retirement, generation=seen.generation + 1)
            return steps.RecordGoal(replace(goal, retirements=(running,)))
        return step

    return skipped


def _all_empty(seen):
    return {server: one._replace(is_empty=one.is_up) for server, one in seen.chunkservers.items()}


PLANNER = planner, "next_steps"
DEFECTS = {
    "no joint consensus": (GROWING, reconfiguration, "plan_change", _without_joint, "two clusters"),
    "a vote for a spare that is behind": (
        GROWING,
        *PLANNER,
        mistaking(Health.BEHIND, Health.STEADY),
        "without the log",
    ),
    "a vote for a spare that is down": (
        SPARE,
        *PLANNER,
        mistaking(Health.DOWN, Health.STEADY),
        "survives less",
    ),
    "down counts as dead": (SPARE, *PLANNER, mistaking(Health.DOWN, Health.DEAD), "too soon"),
    "the dead are never replaced": (
        SPARE,
        *PLANNER,
        mistaking(Health.DEAD, Health.DOWN),
        "not full",
    ),
    "each server is a site": (
        ONE_HOST,
        *PLANNER,
        seeing(sites=lambda seen: {server: str(server) for server in seen.sites}),
        "not full",
    ),
    "no wait for the drain": (SPARE, *PLANNER, seeing(chunkservers=_all_empty), "survives less"),
    "no revocation": (PAIR, *PLANNER, seeing(accesses=lambda seen: ()), "a retired machine has"),
    "an earlier replacement counts": (PAIR, planner, "_revocation", _skipping_key, "or the key"),
    "the replica count stays": (GROWING, *PLANNER, seeing(replicas_fitting=lambda _: 1), "too few"),
    "a chosen size is ignored": (
        SINGLE,
        planner,
        "best_voters",
        lambda _: (
            lambda seen, retiring, may_grow: voters.best_voters(seen, retiring, may_grow=True)
        ),
        "than were asked for",
    ),
}


@pytest.mark.parametrize("defect", DEFECTS)
def test_a_seeded_defect_is_caught(defect, monkeypatch):
    setting, module, name, spoil, finding = DEFECTS[defect]
    monkeypatch.setattr(module, name, spoil(getattr(module, name)))
    with pytest.raises(WrongStepError, match=finding):
        explore(setting)
