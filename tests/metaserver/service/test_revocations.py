"""A restored leader serves a machine only after the chunkservers have reported revocations."""

from types import SimpleNamespace

import pytest
import trio.testing
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta
from tidefs.fs.messages.access import Access, AddAccess, RemoveAccess
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT
from tidefs.fs.ports.network import Principal
from tidefs.metaserver.service.revocations import LostRevocations
from tidefs.metaserver.state.entries import EndHold, SecureCluster
from tidefs.metaserver.state.records import ServerRecord
from tidefs.metaserver.state.tables.recovery import RecoveryRecord

LAPTOP = Access(7, "laptop")
STORAGE = Access(8, "storage", servers=[(CHUNKSERVER, 2)])
DEAD_MS = 5_000


class Leader:
    """The revocations of a leader with chunkservers 1 and 2."""

    def __init__(self, cluster, nursery, *, is_restored=True):
        cluster.do(SecureCluster(b"certificate", b"key"))
        cluster.do(AddAccess(LAPTOP)), cluster.do(AddAccess(STORAGE))
        for server in (1, 2):
            cluster.state.tables.servers.put(ServerRecord(server, CHUNKSERVER, "host", []))
        if is_restored:
            cluster.state.tables.recoveries.put(RecoveryRecord(2, 0, 1, True, []))
        self.state, self._cluster, self.elapsed_ms = cluster.state, cluster, 0
        clock = SimpleNamespace(now_ns=lambda: self.elapsed_ms * 10**6)
        self.revocations = LostRevocations(self, clock, DEAD_MS)
        nursery.start_soon(self.revocations.run)

    async def perform(self, request):
        return self._cluster.do(request)

    def refusal(self, access):
        try:
            self.revocations.check(Principal("test", CLIENT, access.number), meta.Lookup(1, b"f"))
        except TideError as error:
            return error.code
        return None


@pytest.fixture
def cluster(new_cluster):
    return new_cluster()


async def test_a_reported_revocation_is_repeated_before_the_machine_is_served(cluster, nursery):
    leader = Leader(cluster, nursery)
    leader.revocations.reported(1, ())
    assert (leader.refusal(LAPTOP), leader.refusal(STORAGE)) == (Code.UNAVAILABLE, None)
    leader.revocations.reported(2, (LAPTOP.number, 99))
    assert leader.refusal(LAPTOP) is Code.UNAVAILABLE
    await trio.testing.wait_all_tasks_blocked()
    assert leader.refusal(LAPTOP) is Code.ACCESS_DENIED
    cluster.do(AddAccess(again := Access(9, LAPTOP.name)))
    leader.revocations.reported(1, (LAPTOP.number,))
    assert leader.refusal(again) is None


async def test_a_lost_chunkserver_is_not_awaited_and_no_machine_vouches_for_itself(
    cluster, nursery
):
    leader = Leader(cluster, nursery)
    leader.elapsed_ms = DEAD_MS
    assert leader.refusal(LAPTOP) is Code.UNAVAILABLE
    leader.revocations.reported(2, ())
    assert (leader.refusal(LAPTOP), leader.refusal(STORAGE)) == (None, Code.UNAVAILABLE)
    cluster.do(EndHold())
    assert leader.refusal(STORAGE) is None


async def test_a_chunkserver_revokes_nothing_without_a_recovery(cluster, nursery):
    leader = Leader(cluster, nursery, is_restored=False)
    leader.revocations.reported(1, (LAPTOP.number,))
    await trio.testing.wait_all_tasks_blocked()
    assert (leader.refusal(LAPTOP), cluster.state.access(LAPTOP.number)) == (None, LAPTOP)


def test_removal_and_narrowing_are_revocations(cluster):
    cluster.do(SecureCluster(b"certificate", b"key"))
    cluster.do(AddAccess(LAPTOP)), cluster.do(AddAccess(STORAGE))
    cluster.do(AddAccess(Access(9, LAPTOP.name, read_only=True)))
    cluster.do(RemoveAccess(STORAGE.name))
    assert cluster.state.tables.accesses.revoked() == (LAPTOP.number, STORAGE.number)
