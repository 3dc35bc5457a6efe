"""The order, overlap and repair of faults, and where each fault is possible."""

import random
from collections import Counter
from contextlib import asynccontextmanager, closing, contextmanager
from itertools import combinations, pairwise

import pytest
import trio
from msgspec.structs import replace
from tidefs.deploy.fstest.stress.fault_log import FaultLog
from tidefs.deploy.fstest.stress.fault_schedule import BESIDE_MAX, REPAIR_MAX_S, FaultSchedule
from tidefs.deploy.fstest.stress.faults import (
    FAULTS,
    ISOLATION_S,
    DisturbedPart,
    Injection,
    obstacle,
)
from tidefs.deploy.fstest.stress.model import Fault, StressPlan
from tidefs.deploy.local_cluster.cluster import open_or_create
from tidefs.deploy.local_cluster.cluster_file import Shape
from tidefs.deploy.terminal.exits import Exit, Failure

PARTS = {
    "a": DisturbedPart.METASERVERS,
    "b": DisturbedPart.METASERVERS,
    "c": DisturbedPart.CHUNKSERVERS,
    "d": DisturbedPart.ALL,
}


@pytest.fixture
def log(tmp_path):
    with closing(FaultLog(str(tmp_path / "faults"))) as log:
        yield log


class Faults:
    """Faults without victims. ``spans``: the kind, start and end of each repaired one."""

    def __init__(self, log):
        self.log = log
        self.spans = []
        self.active = 0

    def variant(self, kind, parts, error=None, **effects):
        @asynccontextmanager
        async def effect():
            assert self.log.faults()[-1].ended_s is None, "recorded before it takes effect"
            began = trio.current_time()
            self.active += 1
            yield
            await trio.sleep(0.1)
            if error:
                raise error
            self.active -= 1
            self.spans.append((kind, began, trio.current_time()))

        async def prepare(rng):
            return Injection(Fault("", f"fault {kind}", 0, **effects), parts, effect)

        return prepare

    async def round(self, schedule, seconds, seed=1):
        until = trio.Event()

        async def end():
            await trio.sleep(seconds)
            until.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(end)
            return await schedule.run(self.log, random.Random(seed), until)


def schedule_of(variants, must_repair=False):
    return FaultSchedule(
        variants, recover=trio.lowlevel.checkpoint, is_broken=lambda: False, must_repair=must_repair
    )


async def test_kinds_come_up_evenly_and_overlap_only_in_different_parts(log, autojump_clock):
    faults = Faults(log)
    schedule = schedule_of({kind: [faults.variant(kind, part)] for kind, part in PARTS.items()})
    for seed in range(20):
        assert await faults.round(schedule, 20, seed) == []
        assert not faults.active
    counts = Counter(fault.kind for fault in log.faults())
    assert min(counts[kind] for kind in PARTS) > max(counts.values()) * 2 / 3
    overlaps = {
        frozenset((one[0], other[0]))
        for one, other in combinations(faults.spans, 2)
        if one[1] < other[2] and other[1] < one[2]
    }
    assert overlaps == {frozenset("ac"), frozenset("bc")}


async def test_other_faults_happen_during_a_change_of_the_machines(log, autojump_clock):
    faults, changes, beside = Faults(log), [], []

    @asynccontextmanager
    async def change():
        began = trio.current_time()
        await trio.sleep(REPAIR_MAX_S + 1)
        yield
        changes.append((began, trio.current_time()))

    @contextmanager
    def note_other():
        began = trio.current_time()
        yield
        beside.append((began, trio.current_time()))

    async def prepare(rng):
        parts = DisturbedPart.MACHINES | DisturbedPart.CHUNKSERVERS
        return Injection(Fault("", "change", 0), parts, change, beside=note_other)

    others = {kind: [faults.variant(kind, part)] for kind, part in PARTS.items()}
    assert await faults.round(schedule_of({"change": [prepare], **others}), 1_000) == []

    def within(spans):
        return [one for one in faults.spans if any(a <= one[1] and one[2] <= b for a, b in spans)]

    assert {kind for kind, _, _ in within(changes)} == {"a", "b"}
    assert within(changes) == within(beside)
    assert len(beside) <= BESIDE_MAX * len(changes)
    assert all(fault.ended_s for fault in log.faults())


async def test_an_impossible_fault_does_not_hold_up_the_others(log, autojump_clock):
    async def impossible(rng):
        return None

    faults = Faults(log)
    await faults.round(
        schedule_of({"a": [impossible], "d": [faults.variant("d", DisturbedPart.ALL)]}), 30
    )
    assert len(faults.spans) > 4


async def test_a_client_is_killed_once_a_round_and_its_session_may_expire(log, autojump_clock):
    faults = Faults(log)
    kill = faults.variant("kill", DisturbedPart.CLIENTS, restarts=("mount-1",))
    schedule = schedule_of({"kill": [kill], "d": [faults.variant("d", DisturbedPart.ALL)]})
    for rounds in (1, 2):
        await faults.round(schedule, 60)
        assert [kind for kind, _, _ in faults.spans].count("kill") == rounds
    for one, following in pairwise(faults.spans):
        assert one[0] != "kill" or following[1] - one[1] >= ISOLATION_S


@pytest.mark.parametrize("must_repair", [True, False])
async def test_a_cancellation_repairs_only_an_existing_cluster(log, autojump_clock, must_repair):
    faults = Faults(log)
    schedule = schedule_of({"d": [faults.variant("d", DisturbedPart.ALL)]}, must_repair)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(faults.round, schedule, 60)
        while not faults.active:  # noqa: ASYNC110
            await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    assert faults.active == (not must_repair)


async def test_a_failed_repair_ends_the_round(log, autojump_clock):
    faults = Faults(log)
    broken = faults.variant("d", DisturbedPart.ALL, Failure(Exit.FAILURE, "meta-1 did not start"))
    failures = await faults.round(schedule_of({"d": [broken]}), 60)
    assert failures == ["after the fault d: meta-1 did not start"]
    assert [fault.ended_s for fault in log.faults()] == [None], "it explains later errors"


@pytest.mark.full
def test_an_existing_cluster_gets_only_the_faults_that_it_tolerates(tmp_path):
    def possible(**changes):
        plan = replace(StressPlan("", [], "strict", "strict", 1, [], [], [], 1, 1), **changes)
        return {name for name in FAULTS if not obstacle(name, plan)}

    def cluster(metaservers, replicas):
        directory = tmp_path / f"{metaservers}-{replicas}"
        directory.mkdir()
        open_or_create(directory, Shape(metaservers, 3, replicas, tcp=False))
        return str(directory)

    def of(*victims):
        faults = {f"{kind}-{victim}" for kind in ("kill", "pause") for victim in victims}
        return faults | ({"takeover"} if "client" in victims else set())

    assert possible() >= FAULTS.keys() - {"disk-full", "power-loss"}
    assert possible(paths=["/a"]) == set()
    assert possible(source=f"unix:{tmp_path}/socket") == of("client")
    assert possible(source=cluster(1, 1)) == of("client")
    assert possible(source=cluster(1, 2)) == of("client", "chunkserver")
    assert possible(source=cluster(3, 1)) == of("client", "leader", "follower")
