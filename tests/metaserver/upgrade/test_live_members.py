"""A leader upgrades an old state before it serves clients, whatever interrupts it."""

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta
from tidefs.fs.messages.check import CheckState
from tidefs.fs.messages.raft import GetMetrics
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.records import CLUSTER_VERSION
from tidefs.metaserver.upgrade import migration

from ..conftest import Cluster
from ..live import CLUSTER, Metaserver, until
from .old_group import OldGroup, refusal

FILES = 19
RECORDS = 2 * FILES + 1
"""A name and an inode for each file, and the root."""
AT_ONCE = 10
STEPS = range(0, RECORDS, AT_ONCE)
"""The number of converted records before each step."""


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(migration, "MIGRATED_AT_ONCE", AT_ONCE)


@pytest.fixture
def group_of(tmp_path, nursery, monkeypatch):
    """Makes a stopped group whose members have the log of a ``Cluster``."""

    async def make(old, count, **options):
        group = OldGroup(tmp_path, nursery, count, monkeypatch, **options)
        await group.store(old.log)
        return group

    return make


def with_files(version=2):
    old = Cluster(version, CLUSTER)
    for number in range(FILES):
        old.file(b"%d" % number)
    return old


async def check_upgraded(group, old):
    """All members end with the records of an undisturbed upgrade, and clients are served."""
    leader = await group.finish()
    client = await group.client()
    old.upgrade()
    assert await client.names() == {
        one.name.decode() for one in old.state.listing(1, 0, 1_000).entries
    }
    await group.agree()
    for member in group.up():
        state = group.state_of(member)
        assert check(state) == []
        assert state.totals.migrated == old.state.totals.migrated, "no step is repeated"
        for table in (keys.BACK_REFERENCE, keys.OWNER_USAGE, keys.INODE):
            assert [*state.tables.kv.scan(table)] == [*old.state.tables.kv.scan(table)]
    assert dict((await leader.tell(GetMetrics())).values)["cluster_version"] == CLUSTER_VERSION
    return client


async def test_no_client_is_answered_until_the_upgrade_ends(group_of):
    group = await group_of(old := with_files(), 3)
    group.records_max = 0
    await group.start()
    for records, percent in zip(STEPS, (0, 25, 50, 75), strict=True):
        leader = await group.leader_at(records)
        for request in (meta.OpenSession(b"n" * 16, "here", 1), meta.GetAttributes(1)):
            error = await refusal(leader, request)
            assert error.code is Code.UNAVAILABLE
            assert error.data.is_upgrading
            assert f"the metadata is being upgraded, {percent} % done" in error.detail
            for follower in group.others(leader):
                assert (await refusal(follower, request)).code is Code.NOT_LEADER
        for member in group.up():
            assert "not upgraded yet" in (await refusal(member, CheckState(1, 0))).detail
    await (await check_upgraded(group, old)).create("new")


async def kill_the_leader(group, leader):
    await leader.stop()
    await group.leader_at(group.records_max)


async def lose_power(group, leader):
    for member in group.up():
        await member.stop(crash=True)


async def lose_power_during_the_next_step(group, leader):
    syncs, records = len(leader.disk.syncs), group.records_max
    for member in group.up():
        member.disk.sync_gate = trio.Event()
    group.records_max += 1
    await until(lambda: len(leader.disk.syncs) > syncs)
    group.records_max = records
    gates = [member.disk.sync_gate for member in group.up()]
    async with trio.open_nursery() as nursery:
        for member in group.up():
            nursery.start_soon(lambda member=member: member.stop(crash=True))
        await until(lambda: not group.up())
        for gate in gates:  # a member waits for its sync before it ends
            gate.set()


@pytest.mark.full
@pytest.mark.parametrize(
    "interrupt", [kill_the_leader, lose_power, lose_power_during_the_next_step]
)
async def test_the_upgrade_continues_after_an_interruption_at_every_step(group_of, interrupt):
    group = await group_of(old := with_files(), 3)
    group.records_max = 0
    await group.start()
    for records in STEPS:
        await interrupt(group, await group.leader_at(records))
        await group.start()
    await check_upgraded(group, old)


def fill(disk):
    """Leave only a part of the reserve free. Returns the former capacity."""
    capacity_bytes, disk.capacity_bytes = disk.capacity_bytes, disk.used_bytes
    disk.capacity_bytes += disk.space().reserve_bytes // 2
    assert disk.space().spare_bytes < 0
    return capacity_bytes


@pytest.mark.parametrize(
    ("links", "records"),
    [(0, 0), (0, 2 * AT_ONCE), (3 * AT_ONCE, 5 * AT_ONCE)],
    ids=["at the start", "halfway", "beyond the estimate"],
)
async def test_a_full_disk_pauses_the_upgrade_until_space_is_freed(
    group_of, caplog, links, records
):
    old = with_files()
    for number in range(links):
        old.do(meta.Link(2, 1, b"link %d" % number))
    group = await group_of(old, 1)
    group.records_max = 0
    await group.start()
    leader = await group.leader_at(records)
    capacity_bytes = fill(leader.disk)
    await until(lambda: group.drivers[leader.server].space.space().spare_bytes < 0)
    group.records_max = 1_000
    await until(lambda: "the upgrade of the metadata waits" in caplog.text)
    error = await refusal(leader, meta.GetAttributes(1))
    assert error.code is Code.UNAVAILABLE
    assert "is paused, because the disk of the leading metaserver is too full: free" in error.detail
    assert group.state_of(leader).totals.migrated <= records + AT_ONCE
    leader.disk.capacity_bytes = capacity_bytes
    await check_upgraded(group, old)


async def test_a_cluster_with_nothing_to_convert_is_upgraded_on_a_full_disk(group_of):
    old = with_files(version=6)
    group = await group_of(old, 1)
    group.records_max = 0
    await group.start()
    leader = await group.leader_at(0)
    fill(leader.disk)
    await until(lambda: group.drivers[leader.server].space.space().spare_bytes < 0)
    client = await check_upgraded(group, old)
    with pytest.raises(TideError, match="is full"):
        await client.create("new")
    await client.change(meta.Unlink(1, b"0"))


@pytest.mark.parametrize("by_checkpoint", [False, True])
async def test_a_member_with_an_old_state_catches_up(group_of, by_checkpoint):
    options = {"checkpoint_entries": 5} if by_checkpoint else {}
    group = await group_of(with_files(), 3, **options)
    group.records_max = 0
    await group.start()
    leader = await group.leader_at(0)
    await group.agree()
    late = group.others(leader)[0]
    await late.stop()
    behind = group.drivers[late.server].oplog.last_index
    await group.finish()
    client = await group.client()
    while by_checkpoint and any(
        group.drivers[member.server].oplog.first_index <= behind + 1 for member in group.up()
    ):
        await client.change(meta.SetXattr(1, b"user.x", bytes(30_000), 0))
    await group.start()
    await group.agree()
    driver = group.drivers[late.server]
    assert not driver.is_upgrading
    assert bool(driver.installed_count) == by_checkpoint
    await group.hand_over(to=late)
    assert len(await client.names()) == FILES
    assert check(driver.state) == []


async def test_a_new_cluster_serves_its_first_client_at_the_current_version(tmp_path, nursery):
    client = await (await Metaserver(tmp_path, nursery).start()).client()
    assert dict((await client.call(GetMetrics())).values)["cluster_version"] == CLUSTER_VERSION
