"""The leader completes the migration, and pauses it while its disk is too full."""

from types import SimpleNamespace

import trio
from tidefs.metaserver.service.migration import POLL_S, Migration
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import RaiseVersion


async def test_migration_waits_for_space_and_reports_it(
    new_cluster, nursery, autojump_clock, monkeypatch
):
    monkeypatch.setattr("tidefs.metaserver.state.earlier.migration.MIGRATED_AT_ONCE", 10)
    cluster = new_cluster(version=2)
    directory = cluster.directory()
    for number in range(50):
        cluster.file(b"%d" % number, directory)
    cluster.do(RaiseVersion(3))

    async def perform(request):
        return cluster.do(request)

    disk = SimpleNamespace(spare_bytes=1_000)
    driver = SimpleNamespace(perform=perform, space=SimpleNamespace(space=lambda: disk))
    migration = Migration(cluster.state, driver)
    nursery.start_soon(migration.run)
    await trio.sleep(5 * POLL_S)
    (problem,), (note,) = migration.problems(), migration.notes()
    assert "is too full: free 17" in problem
    assert "9 % done" in note
    cluster.file(b"meanwhile")

    disk.spare_bytes = 1 << 20
    await trio.sleep(2 * POLL_S)
    assert [*migration.problems(), *migration.notes()] == []
    assert cluster.state.tables.sizes.of(1).files == 51
    assert check(cluster.state) == []
