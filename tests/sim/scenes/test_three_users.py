"""What three users can list and read equals the model in tests/three_users, while servers die and
the network fails. The commands that restore need a real mount: see tests/mount."""

import random

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.volumes import CreateVolume, ListVolumes, Settings
from tidefs.metaserver.state.check.invariants import check
from tidefs.tests import tiers
from tidefs.tests.three_users.comparison import MismatchError
from tidefs.tests.three_users.model import TEAM
from tidefs.tests.three_users.mutations import MUTATIONS
from tidefs.tests.three_users.system import QUOTA_BYTES
from tidefs.tests.three_users.workload import Workload

from ..harness.checkers.final_checks import check_servers
from ..harness.stage import Stage, play
from .three_users_system import HOSTS, HOUR_S, SimulatedSystem

ROUNDS, STEPS = 3, 40
SEARCHED_SEEDS = 12
FAULT_MAX_S = 2.0
"""Even with an election, this is shorter than the session lease, so no call may fail."""


class Faults:
    """One fault at a time, which begins in the middle of the following operations."""

    def __init__(self, stage: Stage, seed: int) -> None:
        self._stage = stage
        self._random = random.Random(f"{seed} faults")
        self._lock = trio.Lock()

    def perhaps(self) -> None:
        if not self._lock.locked() and self._random.random() < 0.25:
            self._stage.nursery.start_soon(self._one)

    async def healed(self) -> None:
        async with self._lock:
            pass

    async def _one(self) -> None:
        faults = (self._kill_leader, self._restart, self._partition, self._lose_replies)
        async with self._lock:
            await trio.sleep(self._random.uniform(0, 0.01))
            await self._random.choice((*faults, self._lose_replies, self._pass_hour))()

    async def _last(self) -> None:
        await trio.sleep(self._random.uniform(0.05, FAULT_MAX_S))

    async def _kill_leader(self) -> None:
        leader = self._stage.leader()
        leader.stop(machine=self._random.random() < 0.5)
        await self._last()
        leader.start()

    async def _restart(self) -> None:
        self._stage.restart(self._random.choice(self._stage.cluster.servers()))

    async def _partition(self) -> None:
        cluster, leader = self._stage.cluster, self._stage.leader().host
        others = [one.host for one in cluster.metaservers if one.host != leader]
        links = [link for other in others for link in ((leader, other), (other, leader))]
        for link in links:
            cluster.network.block(*link, hold=True)
        await self._last()
        for link in links:
            cluster.network.open(*link)

    async def _lose_replies(self) -> None:
        network, leader = self._stage.cluster.network, self._stage.leader().host
        for host in HOSTS:
            network.block(leader, host, hold=False)
        await trio.sleep(self._random.uniform(0.01, 0.3))
        for host in HOSTS:
            network.open(leader, host)
            self._stage.break_connections(host, leader)

    async def _pass_hour(self) -> None:
        for server in self._stage.cluster.servers():
            server.clock.wall_offset_s += HOUR_S


def run(seed, monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def scene(stage: Stage) -> None:
        system = SimulatedSystem([await stage.mount(host) for host in HOSTS])
        workload, faults = Workload(system, seed), Faults(stage, seed)

        def state():
            return stage.cluster.watch.drivers[stage.leader().host].state

        async def work(steps):
            for _ in range(steps):
                faults.perhaps()
                await workload.step()

        quota = Settings(bytes_max=QUOTA_BYTES)
        await system.call(0, CreateVolume(TEAM[0], ROOT, TEAM[0].encode(), 0o755, 0, 0, quota))
        for volume in (await system.call(0, ListVolumes())).volumes:
            await system.call(0, SetTrash(volume.root, 1_000 * HOUR_S))
        await workload.prepare()
        await workload.begin_trash()
        for _ in range(ROUNDS):
            await work(STEPS)
            faults.perhaps()
            await workload.check()
        await faults.healed()
        await check_servers(stage.cluster, [])
        assert check(state()) == []

    servers = {"members": 3, "chunkservers": 2, "replicas": 2}
    play(scene, **servers, checkpoint_entries=100, kept_state=seed % 2 == 1)


@pytest.mark.full
@pytest.mark.parametrize("seed", tiers.seeds(12, quick=1))
def test_each_user_sees_what_the_model_has(seed, monkeypatch):
    run(seed, monkeypatch)


@pytest.mark.parametrize(
    "mutate", [MUTATIONS[0], *map(tiers.full, MUTATIONS[1:])], ids=lambda one: one.__name__
)
def test_a_broken_metaserver_is_caught(mutate, monkeypatch):
    for seed in range(SEARCHED_SEEDS):
        with monkeypatch.context() as patch:
            mutate(patch.setattr)
            try:
                run(seed, patch)
            except ExceptionGroup as group:
                _, others = group.split(MismatchError)
                if others:
                    raise
                break
    else:
        pytest.fail(f"{SEARCHED_SEEDS} seeds did not detect the mutation")
    run(seed, monkeypatch)  # the control run
