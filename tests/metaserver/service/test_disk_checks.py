"""The health checks of disks, from what a chunkserver has reported."""

from types import SimpleNamespace

import pytest
from tidefs.fs.limits import MIB
from tidefs.fs.messages.disks import DiskState, DiskStatus
from tidefs.fs.messages.health import NOTICE, WARNING
from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.chunks.locations import Chunkservers
from tidefs.metaserver.chunks.placement import place
from tidefs.metaserver.chunks.replica_mover import uneven_pairs
from tidefs.metaserver.service.health.servers import check_disks
from tidefs.metaserver.service.trash_purger import TrashPurger
from tidefs.tests.metaserver.chunks.facts import ALL_KNOWN


@pytest.mark.parametrize(
    ("state", "cause", "free_bytes", "expected"),
    [
        (DiskState.OK, "", 50, []),
        (DiskState.OK, "", 49, [("DISK_NEARLY_FULL", WARNING)]),
        (DiskState.FAILED, "Input/output error", 0, [("DISK_FAILED", WARNING)]),
        (DiskState.DRAINING, "", 0, [("DISK_DRAINING", NOTICE)]),
        (DiskState.DRAINING, "no space left", 0, [("DISK_DRAIN_STALLED", WARNING)]),
    ],
)
def test_each_finding_names_host_path_and_cause(state, cause, free_bytes, expected):
    servers = Chunkservers(ALL_KNOWN, dead_ns=1)
    servers.register(ServerAddress(9, "alpha", []), 1, 1000, 1000, 0)
    servers.set_disks(9, [DiskStatus("/mnt/sdb", "1", state, cause, 1000, free_bytes, 10, 3)])
    leader = SimpleNamespace(chunkservers=servers)
    found = list(check_disks(leader))
    assert [(one.name, one.severity) for one in found] == expected
    assert all(part in one.cause for one in found for part in ("alpha", "/mnt/sdb", cause))

    servers.register(ServerAddress(9, "alpha", []), 1, 1000, 1000, 0)
    servers.report(9, [], last=True)  # started again without a disk table
    assert not list(check_disks(leader))


@pytest.mark.parametrize(
    ("free_mib", "is_purged"), [((0, 60), True), ((0, 200), False), ((30, 30), False)]
)
def test_the_trash_is_purged_for_a_full_disk_whose_chunks_cannot_move(free_mib, is_purged):
    servers = Chunkservers(ALL_KNOWN, dead_ns=1)
    servers.register(ServerAddress(9, "alpha", []), 1, 600 * MIB, sum(free_mib) * MIB, 0)
    servers.set_disks(
        9, [DiskStatus("/", "1", DiskState.OK, "", 300 * MIB, n * MIB, 1, 1) for n in free_mib]
    )
    keeper = SimpleNamespace(
        _driver=SimpleNamespace(space=None), _chunks=SimpleNamespace(servers=servers)
    )
    assert TrashPurger._is_disk_full(keeper) is is_purged


def test_a_server_without_inodes_is_no_target():
    servers = Chunkservers(ALL_KNOWN, dead_ns=1)
    for number, free_bytes in ((1, 1000), (2, 200)):
        servers.register(ServerAddress(number, "alpha", []), 1, 1000, free_bytes, 0)
    assert list(uneven_pairs(servers.up()))
    servers.get(1).lacks_inodes = True
    assert place([one.candidate for one in servers.up()], 2, lambda limit: 0) == [2]
    assert not list(uneven_pairs(servers.up()))
