"""Leaders may have different session leases. No session expires while its lease is valid."""

import msgspec
import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta, raft
from tidefs.fs.process.config import Duration
from tidefs.metaserver.replication.driver import Driver
from tidefs.metaserver.sessions.session_leases import SessionLeases
from tidefs.metaserver.state.entries import SetSessionLease

from ..lease_holder import LeaseHolder
from ..live import TIMEOUT_S, Metaserver
from .waiting_requests import kept_alive

MS = 10**6


def test_no_session_expires_within_an_earlier_session_lease():
    session_leases = SessionLeases(1_000, earlier_ms=10_000, now_ns=0)
    session_leases.renew(1, 0)
    assert session_leases.expire(10_149 * MS) == []
    assert session_leases.next_deadline_ns() == 10_150 * MS
    assert session_leases.expire(10_150 * MS) == [1]


async def known(server):
    """Wait for the cluster version, then return the longest session lease that may be in force."""
    while True:
        peer = await server.connect()
        values = dict((await peer.call(raft.GetMetrics())).values)
        peer.close("asked")
        if values["session_lease_told_ms"]:
            return values["session_lease_told_ms"]


@pytest.mark.parametrize(("before_ms", "after_ms"), [(1_500, 100), (100, 1_500)])
async def test_next_leader_honours_the_previous_session_lease(
    tmp_path, nursery, before_ms, after_ms
):
    server = await Metaserver(tmp_path, nursery, session_lease=Duration(before_ms)).start()
    assert await known(server) == before_ms
    client = await server.client()
    await server.stop()
    server.config = msgspec.structs.replace(server.config, session_lease=Duration(after_ms))
    await server.start()
    assert await known(server) == 1_500
    await trio.sleep(0.5)  # longer than the short lease
    await client.resume()
    with trio.fail_after(TIMEOUT_S):
        while await known(server) != after_ms:
            pass


@pytest.fixture
def no_space_for_leases(monkeypatch):
    """A disk that is too full to log a longer lease."""
    perform = Driver.perform

    async def perform_on_full_disk(self, request):
        if isinstance(request, SetSessionLease):
            raise TideError(Code.NO_SPACE, "the disk is full")
        return await perform(self, request)

    monkeypatch.setattr(Driver, "perform", perform_on_full_disk)


@pytest.mark.usefixtures("no_space_for_leases")
async def test_longer_session_lease_waits_for_space_to_log_it(tmp_path, nursery):
    """A full disk does not prevent leading: the leader uses the recorded session lease."""
    server = await Metaserver(tmp_path, nursery, session_lease=Duration(1_500)).start()
    assert await known(server) == 1_500
    client = await server.client()
    await server.stop()
    server.config = msgspec.structs.replace(server.config, session_lease=Duration(9_000))
    with trio.fail_after(TIMEOUT_S):
        await server.start()
        await client.resume()
        assert (await client.call(meta.KeepAlive(client.session))).lease_ms == 1_500


@pytest.mark.usefixtures("no_space_for_leases")
async def test_recall_timeout_is_the_session_lease_in_force(tmp_path, nursery):
    """The configured session lease is longer, but has not been granted to any session."""
    server = await Metaserver(tmp_path, nursery, session_lease=Duration(500)).start()
    assert await known(server) == 500
    await server.stop()
    configured = Duration(2_000 * TIMEOUT_S)
    server.config = msgspec.structs.replace(server.config, session_lease=configured)
    await server.start()
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    with trio.fail_after(TIMEOUT_S):
        async with kept_alive(ann, bob):
            await bob.change(meta.SetAttributes(inode, mode=0o600))
