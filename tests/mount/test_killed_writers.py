"""kill -9 of a mount, and of servers with it, loses no synced record and no SQLite transaction
(`docs/design/synced-appends.md`)."""

import random
from contextlib import ExitStack

import pytest
from tidefs.tests.live_cluster import kill_and_wait
from tidefs.tests.mount.synced_files import (
    SETTINGS,
    Database,
    Log,
    inode_and_size,
    recovered_sizes,
    writing,
)

pytestmark = [pytest.mark.mount, pytest.mark.slow]

CHUNKSERVERS = ["chunk-1", "chunk-2", "chunk-3"]
METASERVERS = ["meta-1", "meta-2", "meta-3"]
LEADER = "leader"
RECORDS_MIN, RECORDS_MAX = 5, 20
DELAY_MAX_S = 1.2
"""A mount logs a size after about a second, so kills occur in all parts of that cycle."""


def choose_servers(chance):
    some = chance.sample(CHUNKSERVERS, chance.randint(1, 3))
    return chance.choice([some, [LEADER], [*some, LEADER], CHUNKSERVERS + METASERVERS])


class Rounds:
    """``witness`` is a mount that is never killed. ``sizes`` has for each round the inodes and
    sizes of the log and of SQLite's write-ahead log, as first seen after the kill."""

    def __init__(self, cluster, seed):
        self.sizes = []
        self._cluster, self._chance = cluster, random.Random(seed)
        self._mount, self._witness = cluster.mount(), cluster.mount("witness")
        self._files = Log(self._mount), Database(self._mount)

    def play(self, servers, *, asks_witness=False, is_concurrent=False):
        """The witness reads while the session of the dead mount still exists. A new mount ends that
        session first.

        An fsync(2) logs the sizes if another file has unsynced writes. So concurrent writers mix
        both paths, while writers that take turns mostly leave the sizes with the replicas.
        """
        groups = [[file] for file in self._files] if is_concurrent else [self._files]
        self._write_and_kill(groups, servers)
        if servers:
            self._cluster.up()
        reader = self._witness if asks_witness else self._cluster.mount()
        names = Log.NAME, f"{Database.NAME}-wal"
        self.sizes.append({inode_and_size(reader / name) for name in names})
        self._check(reader, has_journal=asks_witness)
        if asks_witness:
            self._check(self._cluster.mount())

    def _check(self, mount, *, has_journal=False):
        log, database = self._files
        log.check(mount, has_journal=has_journal)
        database.check(mount)

    def _write_and_kill(self, groups, servers):
        chance, cluster, mount = self._chance, self._cluster, self._mount
        run = chance.randrange(10**9)
        pids = cluster.pids() | {LEADER: cluster.leader()} if servers else {}
        victims = [cluster.client_pid(mount), *(pids[name] for name in servers)]
        chance.shuffle(victims)
        with ExitStack() as stack:
            writers = [stack.enter_context(writing(mount, run, *files)) for files in groups]
            for writer in writers:
                writer.wait_for(chance.randint(RECORDS_MIN, RECORDS_MAX))

            writers[0].let_run(chance.uniform(0, DELAY_MAX_S))
            for writer in writers:
                writer.assert_running()
            kill_and_wait(*victims)
            for writer in writers:
                writer.wait_for_failure()

    def count_recoveries(self):
        """The number of rounds in which only the replicas had the size of a file."""
        recovered = recovered_sizes(self._cluster)
        return sum(bool(sizes & recovered) for sizes in self.sizes)

    def check_cluster(self):
        self._cluster.healthy()
        self._cluster.call("fsck", self._cluster.directory, "--read")


@pytest.fixture
def cluster(make_cluster):
    """A leader that dies with the mount does not see its connection close. The next one would
    protect SQLite's locks from the witness (`docs/spec/locks.md`)."""
    return make_cluster(metaservers=3, chunkservers=3, replicas=3, lock_protection="0s", **SETTINGS)


@pytest.mark.ci
def test_a_few_kills_lose_nothing(cluster):
    rounds = Rounds(cluster, seed=0)
    rounds.play([], is_concurrent=True)
    rounds.play(CHUNKSERVERS + METASERVERS)
    rounds.play([CHUNKSERVERS[0], LEADER], asks_witness=True)
    while not rounds.count_recoveries():  # any kill may come just after the sizes were logged
        assert len(rounds.sizes) < 20, "no size was recovered"
        rounds.play([])
    rounds.check_cluster()


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("seed", [1])
def test_100_kills_lose_nothing(cluster, seed):
    rounds, chance = Rounds(cluster, seed), random.Random(f"servers {seed}")
    for number in range(100):
        servers = choose_servers(chance) if number % 3 == 2 else []
        rounds.play(servers, asks_witness=chance.random() < 0.2, is_concurrent=number % 4 == 3)
    assert rounds.count_recoveries() > 50
    rounds.check_cluster()
