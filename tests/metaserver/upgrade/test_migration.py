"""The migration of a state of cluster version 2 gives the records that a new cluster would have."""

import random

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.trash import Restore
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.finding import next_repairs
from tidefs.metaserver.state.check.invariants import check, findings
from tidefs.metaserver.state.entries import Migrate, PropagateSizes, Reap, Upgrade
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.tables.usage_counting import TreeSize, size_of
from tidefs.metaserver.upgrade.opening import open_state, upgrade_unlogged
from tidefs.tests.depth import deep


def change_something(cluster, chance):
    inodes = [*cluster.state.tables.inodes.all()]
    directories = [one.number for one in inodes if one.kind is Kind.DIRECTORY]
    here, there = ((chance.choice(directories), b"%d" % chance.randrange(5)) for _ in "12")
    inode, content = chance.choice(inodes).number, bytes(chance.randrange(1, 2_000))
    changes = [
        meta.MakeDirectory(*here, 0o755, 1, 1),
        meta.Create(*here, Kind.FILE, 0o644, chance.randrange(3), 1, 0, True, False),
        meta.Link(inode, *here),
        meta.Rename(*here, *there, chance.choice((0, meta.RenameFlags.EXCHANGE))),
        meta.Unlink(*here),
        meta.RemoveDirectory(*here),
        meta.SetAttributes(inode, uid=chance.randrange(3), gid=chance.randrange(3)),
        meta.Commit(inode, 0, None, [meta.Patch(0, len(content))], [], 0, False),
        Reap(cluster.state.orphans()),
    ]
    (change,) = chance.choices(changes, (2, 5, 2, 4, 2, 1, 1, 4, 1))
    if not cluster.state.tables.inodes.is_trashed(getattr(change, "inode", 0)):
        cluster.apply(change, content if isinstance(change, meta.Commit) else b"")


def settle_sizes(cluster):
    while not cluster.state.tables.sizes.is_settled:
        cluster.do(PropagateSizes())


@pytest.mark.full
@pytest.mark.parametrize("seed", range(deep(8)))
def test_files_change_and_the_server_restarts_between_any_two_steps(new_cluster, seed, monkeypatch):
    """Releases 0.3 to 0.7 served clients during the migration, and their logs are replayed."""
    monkeypatch.setattr("tidefs.metaserver.upgrade.migration.MIGRATED_AT_ONCE", 3)
    monkeypatch.setattr("tidefs.metaserver.state.operations.directory_sizes.PROPAGATED_AT_ONCE", 2)
    cluster, chance = new_cluster(version=2), random.Random(seed)
    cluster.do(SetTrash(0, 3_600))
    for _ in range(150):
        change_something(cluster, chance)
    assert not [key for key, _ in cluster.state.tables.kv.scan(b"") if key >= b"\x80"]
    cluster.do(Upgrade(3))
    steps = 0
    while not cluster.state.totals.migrated_index:
        assert cluster.refused(Restore(1, b"a", 1, b"b", 0)) is Code.NOT_SUPPORTED
        for _ in range(chance.randrange(8)):
            change_something(cluster, chance)
        cluster.state = open_state(cluster.state.tables.kv)
        copy = open_state(MemoryKeyValue(dict(cluster.state.tables.kv.scan(b""))))
        assert check(upgrade_unlogged(copy, lambda: None)) == []
        cluster.do(chance.choice((Migrate(), Migrate(), PropagateSizes())))
        steps += 1
    assert steps > 10
    cluster.upgrade()
    assert check(cluster.state) == []
    for _ in range(100):
        change_something(cluster, chance)
    settle_sizes(cluster)
    assert check(cluster.state) == []
    named = [one for one in cluster.state.tables.inodes.all() if one.links and one.number != 1]
    total = TreeSize(*map(sum, zip(*map(size_of, named), strict=True)))
    assert cluster.state.tables.sizes.of(1) == total
    cluster.check_twin()


def test_a_snapshot_does_not_grow_by_the_migration(new_cluster):
    cluster = new_cluster(version=2)
    for number in range(20):
        cluster.file(b"%d" % number)
    cluster.do(CreateSnapshot(1, b"before"))
    preserved = [*cluster.state.tables.kv.scan(keys.PRESERVED)]
    cluster.upgrade()
    assert cluster.state.totals.migrated_index
    assert [*cluster.state.tables.kv.scan(keys.PRESERVED)] == preserved


@pytest.mark.parametrize("table", [keys.BACK_REFERENCE, keys.TREE_SIZE, keys.OWNER_USAGE])
def test_fsck_finds_and_repairs_a_lost_record(new_cluster, table):
    cluster, chance = new_cluster(), random.Random(1)
    for _ in range(100):
        change_something(cluster, chance)
    settle_sizes(cluster)
    tables = cluster.state.tables
    before = dict(tables.kv.scan(table))
    tables.kv.delete(max(before))
    assert check(cluster.state) != []
    while repairs := next_repairs(findings(tables)):
        for repair in repairs:
            cluster.do(repair)
    settle_sizes(cluster)
    assert check(cluster.state) == []
    assert dict(tables.kv.scan(table)) == before


def test_sizes_beyond_64_bits_are_counted(cluster):
    for number in range(3):
        cluster.do(meta.SetAttributes(cluster.file(b"%d" % number), size=1 << 53))
    sizes = cluster.state.tables.sizes
    sizes.add(1, (0, 1 << 64, 0, 0))
    sizes.counters.flush()
    assert sizes.of(1).apparent_bytes == (1 << 64) + (3 << 53)
    sizes.add(1, (0, 1 << 64, 0, 0), -1)
    sizes.counters.flush()
