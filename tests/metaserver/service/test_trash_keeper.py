"""What is taken out of the trash, and when."""

from types import SimpleNamespace

import trio
from tidefs.fs.messages.meta import Unlink
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.fs.snapshot_inodes import inode_in
from tidefs.metaserver.service.trash_keeper import IN_USE_S, TrashKeeper, due
from tidefs.metaserver.state.entries import Reap
from tidefs.metaserver.state.tables.trash import BIN_NS, Bin

HERE, THERE = 1, 7
HOUR_S = 3_600
BINS = [
    Bin(2 * hour + number, number, volume, hour * BIN_NS)
    for hour in range(10)
    for number, volume in enumerate((HERE, THERE))
]


def hours(found, volume):
    return [one.begun_ns // BIN_NS for one in found if one.volume == volume]


def test_each_volume_keeps_it_for_its_own_time():
    kept_s = {HERE: 5 * HOUR_S, THERE: 0}.get
    found = due(BINS, kept_s, 10 * BIN_NS, (), is_full=False)
    assert hours(found, HERE) == [0, 1, 2, 3]
    assert hours(found, THERE) == [*range(9)], "also what was kept before that was set"


def test_a_full_volume_loses_its_oldest_hour():
    found = due(BINS, lambda volume: 100 * HOUR_S, 10 * BIN_NS, [THERE], is_full=False)
    assert (hours(found, HERE), hours(found, THERE)) == ([], [0])


def test_a_full_disk_takes_the_oldest_hour_of_all():
    found = due(BINS, lambda volume: 100 * HOUR_S, 10 * BIN_NS, [HERE], is_full=True)
    assert (hours(found, HERE), hours(found, THERE)) == ([0], [])
    assert due([], lambda volume: None, 10 * BIN_NS, [HERE], is_full=True) == []


async def test_it_stays_in_a_full_volume_while_somebody_uses_it(cluster, nursery, autojump_clock):
    async def perform(request):
        return cluster.do(request)

    driver = SimpleNamespace(perform=perform, space=None)
    clock = SimpleNamespace(wall_ns=lambda: cluster.now)
    chunks = SimpleNamespace(servers=SimpleNamespace(up=list))
    keeper = TrashKeeper(cluster.state, driver, clock, chunks, HOUR_S, lambda: None)
    nursery.start_soon(keeper.run)
    await trio.sleep(1)
    cluster.do(SetVolume(HERE, Settings(inodes_max=2)))
    file = cluster.file()
    cluster.do(Unlink(HERE, b"file"))
    cluster.do(Reap([file]))
    trash = cluster.state.tables.trash
    (hour,) = trash.bins
    cluster.file(b"its copy")
    for _ in range(5):
        keeper.note_use(inode_in(hour.number, file))
        await trio.sleep(IN_USE_S / 2)
    assert trash.bins == [hour]
    await trio.sleep(IN_USE_S)
    assert trash.bins == []
