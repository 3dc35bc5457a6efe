"""Hostile requests of each kind of access, through the real leader and the real chunkservers."""

from collections import Counter

import pytest
import trio
from tidefs.fs.access.rights import CLIENT_REQUESTS
from tidefs.fs.errors import Code
from tidefs.fs.messages import chunk, meta, modlog
from tidefs.tests.depth import deep
from tidefs.tests.fuzz.cluster import CHUNKSERVERS, LEADER, running
from tidefs.tests.fuzz.hostile import kinds
from tidefs.tests.fuzz.scene import ACCESSES, Scene, check_state, check_twin, walk
from tidefs.tests.rights_table import AT_CHUNKSERVERS
from tidefs.tests.sim.harness import determinism

REQUESTS = 700
WEIGHTS = {
    modlog.Reintegrate: 60,
    **dict.fromkeys((meta.OpenSession, meta.CloseSession, modlog.BeginLog), 2),
    **dict.fromkeys((meta.Compound, meta.Commit, meta.GetLayout), 30),
    **dict.fromkeys((chunk.WriteChunk, chunk.CloneChunk), 30),
}


def weight(kind):
    usual = 12 if issubclass(kind, meta.Change) else 4 if kind in CLIENT_REQUESTS else 0.5
    return WEIGHTS.get(kind, usual)


async def attack(scene):
    """Send the requests; return how many of each kind succeeded."""
    numbers, client, done = scene.numbers, scene.client, Counter()
    for kind in numbers.choices(kinds(), [*map(weight, kinds())], k=REQUESTS):
        request, payload = scene.hostile.request(kind)
        address = numbers.choice([*CHUNKSERVERS.values()]) if kind in AT_CHUNKSERVERS else LEADER
        outcome = await scene.ask(request, payload, address=address)
        assert outcome is not Code.INTERNAL, f"{request!r:.2000}"
        done[kind] += not isinstance(outcome, Code)
        if isinstance(outcome, meta.SessionOpened):  # the connection has this session now
            client.session = scene.hostile.session = outcome.session
        if scene.cluster.state.session(client.session) is None:
            await client.open_session()
            scene.hostile.session = client.session
            await scene.ask(modlog.BeginLog(0))
    return done


def run_attack(access, seed, directory):
    """Perform one run with all its checks, and return the log."""

    async def run():
        async with running(seed) as cluster:
            scene = await Scene(cluster, access, seed).build()
            done = await attack(scene)
            assert done.total() > REQUESTS // 25, "too few requests get past the first checks"
            await scene.client.outcome(meta.CloseSession(scene.client.session))
            await trio.sleep(30)  # for the background tasks of the leader
            reader = await cluster.client()
            await reader.call(meta.GetStatus())
            await walk(reader, 1)
            await scene.check_data(reader)
        return cluster

    cluster = determinism.run(run, seed)
    check_state(cluster.state)
    check_twin(cluster.state, cluster.log, directory / "twin")
    return cluster.log


@pytest.mark.full
@pytest.mark.parametrize("seed", range(deep(1)))
@pytest.mark.parametrize("access", ACCESSES)
def test_no_request_harms_the_cluster(access, seed, tmp_path):
    run_attack(access, seed, tmp_path)
