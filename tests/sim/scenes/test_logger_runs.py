"""Synced loggers: their random runs, and random scenes with the events that those runs lack."""

import random
import re
from dataclasses import replace

import pytest
import trio
from tidefs.fs.messages.clients import EvictClient
from tidefs.fs.messages.recovery import AcceptRecovery
from tidefs.tests import tiers
from tidefs.tests.depth import deep

from ..command import run
from ..harness import stage as stages
from ..harness.checkers.synced_log import Style, SyncedLog
from ..harness.client_host import Application, ClientHost
from ..harness.cluster import Lies
from ..harness.compose import mount
from ..harness.inside import check_state, tail_writers, what_is_left
from ..harness.user import User
from ..workloads import synced_loggers
from ..workloads.synced_loggers import SyncedLogger
from .backups import back_up, found_group_from_the_leader, restore
from .moving import Moving
from .outage_scenes import LAPSE_S
from .scene_steps import administer, tables, until

STEPS = 5
"""Of each logger, after the fault."""
STRICT = replace(stages.PLAIN, mode="strict")
SEEDS = pytest.mark.parametrize("seed", tiers.seeds(3, quick=1))
FATES = ("killed", "silent", "running")
"""Of the writer, by seed."""


@pytest.mark.timeout(600)
@pytest.mark.full
def test_the_random_runs_open_and_recover_tails():
    cheap = "members=1,steps=10,progress=0,stranded=0,random_links=0"
    seeds = "--first", "4", "--seeds", str(deep(3)), "--jobs", "1", "--twice-every", "0"
    done = run("--loggers", *seeds, "--set", cheap)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-2000:]
    assert re.search(r"tails were opened, and [1-9]\d* recovered", done.stdout), done.stdout


class Loggers:
    """A writer and its successor, on two mounts. Their log is in the volume /v."""

    def __init__(self, stage, seed, *, rotates=True, styles=(*Style,)):
        self.stage, self.cluster = stage, stage.cluster
        self.random = random.Random(seed)
        self.log = SyncedLog((b"log",), self.random.choice(styles), 20_000)
        self._loggers = [
            SyncedLogger(self.cluster, f"g{n} {seed}", n, self.log, is_first=not n, rotates=rotates)
            for n in range(2)
        ]
        self._applications = []
        self._cut = []

    async def start(self):
        cluster, self.office = self.cluster, await self.stage.mount("office", "uncached")
        await trio.sleep(5)  # all chunkservers register
        self.moving = Moving(self.stage, self.office)
        self.moving.root = await self.moving.volume("v")
        for number, logger in enumerate(self._loggers):
            logger.base = (b"v",)
            await logger.prepare(User(self.office.vfs, logger.base))
            client = ClientHost(cluster, f"c{number}", mount(cluster, STRICT, Lies()))
            self._applications.append(Application(logger, 1_000, [client], 1, lambda: 0.1))
            cluster.clients.append(client)
            client.receive(self._applications[-1])
            client.start()

    async def strike(self, fate):
        """Return at a moment when a synced size is only with the replicas."""
        await until(lambda: tail_writers(self.cluster))
        await trio.sleep(self.random.uniform(0, 0.5))
        await until(self._is_ahead)
        [writer] = (one for one in self.cluster.clients if one.host in tail_writers(self.cluster))
        for application in self._applications:
            application.left = STEPS
        self.cluster.conditions.isolations.begin(writer.host)
        if fate == "killed":
            writer.stop(machine=self.random.random() < 0.5)
        elif fate == "silent":
            hosts = [server.host for server in self.cluster.servers()]
            self._cut = [link for one in hosts for link in ((writer.host, one), (one, writer.host))]
            for link in self._cut:
                self.cluster.network.block(*link, hold=False)

    def _is_ahead(self):
        return self.logged_size() < self.log.synced_size() and tail_writers(self.cluster)

    def logged_size(self):
        return tables(self.stage).inodes.require(self.log.inode).size

    async def finish(self):
        """Let the writer return and both loggers end, and check everything."""
        await trio.sleep(self.random.uniform(0, 20) if self._cut else 0)
        for link in self._cut:
            self.cluster.network.open(*link)
        for application in self._applications:
            await application.done.wait()
        for client in self.cluster.clients:
            client.release()
            await client.finished.wait()
        last = await self.stage.mount("last")
        for logger in self._loggers:
            await logger.check_all(User(last.vfs, logger.base))
        for session in self.cluster.conditions.expiries.silent():
            await administer(self.stage, EvictClient(session))
        await until(lambda: not what_is_left(self.cluster))
        check_state(self.cluster)


@SEEDS
def test_a_volume_is_frozen_for_a_move_with_all_its_synced_sizes(seed):
    fate = FATES[seed % len(FATES)]

    async def scene(stage):
        loggers = Loggers(stage, f"move {seed}")
        await loggers.start()
        await loggers.strike(fate)
        await loggers.moving.freeze()
        size = loggers.logged_size()
        assert not tables(stage).tails.open
        await trio.sleep(3)  # no further fsync(2) may return
        loggers.log.check_size(size, loggers.log.now_s(), "the frozen volume")
        await loggers.moving.abort()
        await loggers.finish()
        assert fate == "running" or stage.cluster.watch.tails["recovered"]

    stages.play(scene)


@pytest.mark.parametrize("seed", tiers.seeds(4, quick=2))
def test_the_survivor_of_a_lost_majority_recovers_the_synced_sizes(seed):
    async def scene(stage):
        loggers = Loggers(stage, f"majority {seed}")
        await loggers.start()
        await loggers.strike(FATES[seed % len(FATES)])
        for client in stage.cluster.clients:  # all sessions end
            stage.cluster.conditions.isolations.begin(client.host)
        await found_group_from_the_leader(stage)
        await until(lambda: stage.cluster.watch.tails["recovered"])
        await administer(stage, AcceptRecovery())
        await loggers.finish()

    stages.play(scene, members=3, chunkservers=2, replicas=2)


@SEEDS
@pytest.mark.parametrize(("fate", "has_tail"), [("running", 0), ("silent", 0), ("killed", 1)])
def test_a_restored_backup_has_the_records_that_were_synced_before_it(
    fate, has_tail, seed, monkeypatch
):
    """``has_tail``: no replica answers during the backup, which thus contains the open tail."""
    monkeypatch.setattr(synced_loggers, "LOOKS_IN", 0)  # no other backup, and no later snapshot

    async def scene(stage):
        # The models of locks and of rotations cannot go back in time.
        loggers = Loggers(stage, f"backup {seed}", rotates=False, styles=(Style.APPEND, Style.SOLE))
        cluster = stage.cluster
        await loggers.start()
        await loggers.strike(fate)
        stopped = cluster.chunkservers if has_tail else []
        for server in stopped:
            server.stop(machine=True)
        await trio.sleep(LAPSE_S if fate != "running" else 0)  # the pin waits for a silent writer
        began_s, pieces = loggers.log.now_s(), await back_up(loggers.office)
        assert tables(stage).tails.open or not has_tail
        for server in stopped:
            server.start()
        await trio.sleep(loggers.random.uniform(0, 15))
        for client in cluster.clients:  # an fsync(2) would vouch for writes that are rolled back
            if client.up:
                client.stop(machine=True)
        stage.leader().stop(machine=True)
        await trio.sleep(LAPSE_S)  # the restoration ends all sessions
        await restore(cluster, pieces)
        loggers.log.roll_back(began_s)
        await administer(stage, AcceptRecovery())
        await loggers.finish()

    stages.play(scene, chunkservers=2, replicas=2)
