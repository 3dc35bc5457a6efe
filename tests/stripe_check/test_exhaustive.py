"""After every request of every step, a stripe survives the losses that it promises."""

from dataclasses import replace

import pytest
from tidefs.fs.messages.chunk import VERSION_MAX
from tidefs.metaserver.chunks.cold import planning
from tidefs.metaserver.chunks.cold.steps import StripeSteps
from tidefs.metaserver.chunks.replicas import Replicas
from tidefs.tests.tiers import full

from .search import explore
from .symmetry import canonical, is_symmetric
from .world import Setting, WrongStepError

# A timeout on the function would take precedence over those of its parameters.
pytestmark = [pytest.mark.smoke, pytest.mark.timeout(600)]

UNSETTING = Setting("abc", commands=1, orders="u")
CRASHING = Setting("abcd", faults=0, crashes=1)
DRAINING = Setting("abcd", faults=0, commands=1, orders="d")
SHARED_MACHINE = Setting("abca", faults=0, commands=1, orders="wdl")


def exhaustive(setting):
    return pytest.param(setting, marks=[pytest.mark.exhaustive, pytest.mark.timeout(3_600)])


@pytest.mark.parametrize(
    "setting",
    [
        UNSETTING,
        CRASHING,
        DRAINING,
        SHARED_MACHINE,
        Setting("abc", commands=1, orders="wd"),
        full(Setting("abc", crashes=1, commands=1)),
        full(Setting("abcd", faults=2, commands=1, orders="wdul")),
        full(Setting("abcd", replicas=1, commands=1)),
        full(Setting("abcd", data=3, faults=0, crashes=1, commands=2, orders="w")),
        full(Setting("abcd", parity=2, replicas=3, faults=0, crashes=2)),
        full(Setting("abcd", parity=2, replicas=2, faults=1, commands=1)),
        exhaustive(Setting("abcdef", data=4, parity=2, replicas=3, commands=1, orders="u")),
        exhaustive(Setting("abcd", crashes=1, commands=1, orders="wdul")),
        exhaustive(Setting("abcde", parity=2, replicas=3, faults=0, crashes=2, commands=1)),
    ],
    ids=lambda setting: "-".join(map(str, setting)),
)
def test_every_step_is_safe_and_the_goal_is_reached(setting):
    assert len(explore(setting)) > 10


@pytest.mark.parametrize(
    "setting",
    [
        UNSETTING,
        full(Setting("abcd", data=3, replicas=2, commands=1, orders="u")),
        full(Setting("abcd", parity=2, replicas=3, commands=1, orders="u")),
        exhaustive(Setting("abcde", data=3, parity=2, replicas=3, commands=1, orders="u")),
    ],
    ids=lambda setting: "-".join(map(str, setting)),
)
def test_merging_omits_no_state_of_a_dissolution(setting):
    every, merged = (
        [canonical(setting, world) for world in worlds if is_symmetric(setting, world)]
        for worlds in (explore(setting, merges=False), explore(setting))
    )
    assert {*every} <= {*merged}
    assert len(merged) < len(every)


def _confirms_nothing(_confirm):
    async def confirm(self, handle, servers):
        return self._chunks.versions.next()

    return confirm


def _deletes_any_version(delete):
    return lambda self, handle, _version, servers: delete(self, handle, VERSION_MAX, servers)


def _ends_early(dissolving):
    def planned(stripe, *more):
        wanted = stripe.wanted._replace(replicas=stripe.wanted.replicas - 1)
        return dissolving(stripe._replace(wanted=wanted), *more)

    return planned


def _servers_are_machines(_machine):
    return property(lambda server: str(server.candidate.server))


def _keeps_the_home(place):
    return lambda self, stripe, step: place(self, stripe, replace(step, is_home=False))


def _trims_unsealed(_build):
    async def build(self, stripe):
        for part in stripe.parts[: stripe.shape.data]:
            others = [one.server for one in self._servers.holders(part.handle)]
            await self._replicas.delete(part.handle, VERSION_MAX, sorted({*others} - {part.home}))

    return build


def _returning(value):
    return lambda _: lambda *_: value


LESS = "survives less"
DEFECTS = {
    "replicas are not confirmed": (UNSETTING, StripeSteps, "_confirm", _confirms_nothing, LESS),
    "a deletion has no version": (UNSETTING, Replicas, "delete", _deletes_any_version, LESS),
    "the stripe ends early": (UNSETTING, planning, "_dissolving", _ends_early, LESS),
    "replicas go before the parity": (UNSETTING, StripeSteps, "_build", _trims_unsealed, LESS),
    "each server is a machine": (
        SHARED_MACHINE,
        planning.ServerFacts,
        "machine",
        _servers_are_machines,
        LESS,
    ),
    "a move is not logged": (DRAINING, StripeSteps, "_place", _keeps_the_home, "without end"),
    "nothing moves": (DRAINING, planning, "_moving", _returning(None), "a drain is stuck"),
    "no repair": (
        CRASHING,
        planning,
        "_repairing",
        _returning(planning.Wait()),
        "not full|trimmed",
    ),
    "no dissolving": (UNSETTING, planning, "_is_to_dissolve", _returning(False), "not dissolved"),
}


@pytest.mark.parametrize("defect", DEFECTS)
def test_a_seeded_defect_is_caught(defect, monkeypatch):
    setting, owner, name, spoil, finding = DEFECTS[defect]
    monkeypatch.setattr(owner, name, spoil(getattr(owner, name)))
    with pytest.raises(WrongStepError, match=finding):
        explore(setting)
