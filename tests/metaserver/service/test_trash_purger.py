"""Which hourly trash directories the leader purges, and when."""

from types import SimpleNamespace

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import Commit, Create, Patch, Unlink
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.volumes import CreateVolume, Settings, SetVolume
from tidefs.metaserver.service import trash_purger
from tidefs.metaserver.service.trash_purger import SETTLES_S, TICK_S, TrashPurger
from tidefs.metaserver.state.entries import Noop, Reap

DAY_S = 86_400
YEAR_NS = 365 * DAY_S * 10**9


class Leading:
    """A state, and the trash purger of its leader."""

    def __init__(self, cluster, nursery):
        self.cluster = cluster
        self.ahead_ns = 0
        self.servers = []
        cluster.do(SetTrash(0, 2 * DAY_S))
        self.other = cluster.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
        driver = SimpleNamespace(perform=self._perform, space=None)
        clock = SimpleNamespace(wall_ns=lambda: cluster.now + self.ahead_ns)
        chunks = SimpleNamespace(servers=SimpleNamespace(up=lambda: self.servers))
        self.keeper = TrashPurger(cluster.state, driver, clock, chunks, DAY_S, self._sweep, 0)
        nursery.start_soon(self.keeper.run)

    async def _perform(self, request):
        return self.cluster.do(request)

    def _sweep(self):
        while self.cluster.state.has_leftovers() or self.cluster.state.has_orphans():
            self.cluster.do(Reap(self.cluster.state.orphans()))

    def delete(self, volume, size=1, files=1, uid=1):
        for _ in range(files):
            creation = Create(volume, b"file", Kind.FILE, 0o644, uid, 2, 0, True, False)
            file = self.cluster.do(creation).attributes.inode
            self.cluster.do(Commit(file, 0, None, [Patch(0, size)], [], 0, False), bytes(size))
            self.cluster.do(Unlink(volume, b"file"))
        self._sweep()

    def files(self):
        """Return the number of files in the trash of each volume."""
        return [self.cluster.state.tables.trash.of(one).inodes for one in (1, self.other)]


@pytest.fixture
def leading(cluster, nursery):
    return Leading(cluster, nursery)


async def test_each_volume_has_its_own_retention_also_in_an_idle_cluster(leading, autojump_clock):
    cluster = leading.cluster
    cluster.do(SetTrash(leading.other, 4 * DAY_S))
    for _ in range(2):
        leading.delete(1), leading.delete(leading.other)
        cluster.pass_days(1)
    assert leading.files() == [2, 2]
    await trio.sleep(TICK_S + 5)
    assert leading.files() == [1, 2]
    cluster.pass_days(2)
    await trio.sleep(TICK_S + 5)
    assert leading.files() == [0, 1]


async def test_a_clock_that_is_a_year_ahead_purges_nothing(leading, autojump_clock):
    leading.delete(1)
    leading.ahead_ns = YEAR_NS
    await trio.sleep(3 * TICK_S)
    assert leading.files() == [1, 0]


async def test_an_empty_trash_adds_nothing_to_the_log(leading, autojump_clock):
    await trio.sleep(3 * TICK_S)
    assert Noop.METHOD not in [entry.method for entry in leading.cluster.log]


async def test_a_full_volume_loses_its_own_oldest_hours(leading, autojump_clock):
    for _ in range(3):
        leading.delete(1, 100), leading.delete(leading.other, 100)
        leading.cluster.pass_days(0.1)
    leading.cluster.do(SetVolume(leading.other, Settings(bytes_max=150)))
    await trio.sleep(10 * SETTLES_S)
    assert leading.files() == [3, 1]


@pytest.mark.parametrize("days_between", [0, 0.1])
@pytest.mark.parametrize("limit", ["bytes", "inodes", "disk"])
async def test_churn_does_not_purge_the_trash_of_another_user(
    leading, autojump_clock, limit, days_between, monkeypatch
):
    monkeypatch.setattr(trash_purger, "NAMES_AT_ONCE", 3)
    cluster, size = leading.cluster, 9_000 if limit == "inodes" else 300
    leading.delete(leading.other, size, uid=7)
    cluster.pass_days(days_between)
    leading.delete(leading.other, 200, files=10)
    if limit == "disk":
        leading.servers.append(SimpleNamespace(free_bytes=0, total_bytes=100))
    else:
        quota = Settings(bytes_max=1_000) if limit == "bytes" else Settings(inodes_max=5)
        cluster.do(SetVolume(leading.other, quota))
    await trio.sleep(SETTLES_S / 2)
    leading.servers.clear()
    await trio.sleep(10 * SETTLES_S)
    assert cluster.state.tables.trash.of(leading.other)[1:] == (1, size)
    cluster.do(SetVolume(leading.other, Settings(bytes_max=100)))
    await trio.sleep(10 * SETTLES_S)
    assert leading.files() == [0, 0]


async def test_old_trash_is_purged_before_a_large_recent_deletion(leading, autojump_clock):
    leading.delete(leading.other, 300, uid=7)
    leading.cluster.pass_days(1.5)
    leading.delete(leading.other, 200, files=4)
    leading.cluster.do(SetVolume(leading.other, Settings(bytes_max=1_000)))
    await trio.sleep(10 * SETTLES_S)
    assert leading.files() == [0, 4]


async def test_full_disk_purges_the_largest_trash(leading, autojump_clock):
    leading.delete(1, 10), leading.delete(leading.other, 1_000)
    leading.servers.append(SimpleNamespace(free_bytes=0, total_bytes=100))
    assert leading.keeper.frees_space
    await trio.sleep(SETTLES_S / 2)
    assert leading.files() == [1, 0]


async def test_too_many_files_cost_only_the_volume_that_has_them(
    leading, autojump_clock, monkeypatch
):
    monkeypatch.setattr(trash_purger, "INODES_MAX", 12)
    leading.delete(1)
    for _ in range(3):
        leading.cluster.pass_days(0.1)
        leading.delete(leading.other, files=5)
    await trio.sleep(10 * SETTLES_S)
    assert leading.files() == [1, 10]


async def test_a_configured_retention_above_the_limit_is_shortened(
    cluster, nursery, autojump_clock
):
    async def perform(request):
        return cluster.do(request)

    driver = SimpleNamespace(perform=perform, space=None)
    clock = SimpleNamespace(wall_ns=lambda: cluster.now)
    chunks = SimpleNamespace(servers=SimpleNamespace(up=list))
    nursery.start_soon(TrashPurger(cluster.state, driver, clock, chunks, 90 * DAY_S, list, 0).run)
    await trio.sleep(2 * TICK_S)
    assert cluster.state.tables.trash.retention_s(0) == 60 * DAY_S
