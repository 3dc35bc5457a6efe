"""Listing sessions, and evicting one without breaking its lease."""

import logging

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.clients import EvictClient, ListClients, ListFileClients
from tidefs.fs.process.config import Duration

from ..lease_holder import LeaseHolder
from ..live import Metaserver, eventually, until
from .client_steps import listed, lock, wait_ended


@pytest.fixture
async def server(tmp_path, nursery):
    """A server whose session leases do not expire during a test."""
    return await Metaserver(tmp_path, nursery, session_lease=Duration(3_600_000)).start()


async def test_sessions_are_listed_in_pages_with_their_resources(server):
    ann, bob, admin = await LeaseHolder.begin(server), await server.client(), await server.connect()
    inode = await ann.create("file")
    await ann.call(meta.Open(inode, 0))
    await ann.change(lock(inode))
    first = await admin.call(ListClients(0, 1))
    [one] = first.sessions
    assert (one.session, one.locks, one.open_files, one.caches) == (ann.session, 1, 1, True)
    assert (one.leases > 0, bool(one.address), one.ending, first.end) == (True, True, False, False)
    rest = await admin.call(ListClients(one.session, 1))
    assert ([one.session for one in rest.sessions], rest.end) == ([bob.session], True)
    assert (await admin.call(ListClients(2**64 - 1, 0))).sessions == []


async def test_the_clients_of_a_file_are_listed_without_a_recall(server):
    ann, bob, admin = await LeaseHolder.begin(server), await server.client(), await server.connect()
    inode = await ann.create("file")
    await bob.call(meta.Open(inode, 0))
    await ann.claim(inode)
    for request in (ListFileClients(ROOT, b"file", 0), ListFileClients(inode, b"", 0)):
        found = (await admin.call(request)).clients
        assert [(one.session, one.has_write_lease, one.recalled, one.is_open) for one in found] == [
            (ann.session, True, False, False),
            (bob.session, False, False, True),
        ]
    [rest] = (await admin.call(ListFileClients(inode, b"", ann.session))).clients
    assert (rest.session, rest.has_lease) == (bob.session, False)
    for parent in (ROOT, inode, 0, 2**64 - 1):
        assert (await admin.call(ListFileClients(parent, b"none", 0))).clients == []
    with pytest.raises(TideError, match="too long"):
        await admin.call(ListFileClients(ROOT, b"x" * 5000, 0))


async def test_locks_are_released_when_the_client_abandons_the_session(server, caplog):
    caplog.set_level(logging.INFO)
    ann, bob, admin = await LeaseHolder.begin(server), await server.client(), await server.connect()
    inode = await ann.create("file")
    await ann.change(lock(inode))
    await admin.call(EvictClient(ann.session))
    assert f"asks for EvictClient(session={ann.session})" in caplog.text
    await until(lambda: ann.peer.closed)
    with pytest.raises(TideError, match="evicted by an administrator"):
        await ann.resume()
    await server.client()  # a new session on another connection confirms nothing
    with pytest.raises(TideError) as caught:
        await bob.change(lock(inode))
    assert caught.value.code is Code.WOULD_BLOCK, "the refusal may not have arrived"
    assert (await listed(admin))[ann.session].ending

    await ann.call(meta.OpenSession(b"n" * 16, "here", 1))
    await wait_ended(admin, ann.session)
    assert (await bob.change(lock(inode))).after_loss
    await admin.call(EvictClient(ann.session))


async def test_unconfirmed_eviction_takes_effect_when_the_session_lease_expires(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, session_lease=Duration(300)).start()
    admin, ann = await server.connect(), await server.client()
    await admin.call(EvictClient(ann.session))

    async def has_ended_despite_keepalives():
        with pytest.raises(TideError):
            await admin.call(meta.KeepAlive(ann.session))
        return ann.session not in await listed(admin)

    await eventually(has_ended_despite_keepalives)
