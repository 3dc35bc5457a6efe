"""A new leader does not know which leases its predecessor granted."""

import functools

import pytest
import trio
from tidefs.fs.errors import Code
from tidefs.fs.messages import meta
from tidefs.fs.messages.leases import Claim, Recall, Returned
from tidefs.fs.process.config import Duration
from tidefs.fs.rpc.peer import Mutation

from ..group_live import GroupClient, LiveGroup
from ..lease_holder import LeaseHolder
from ..live import Metaserver, until
from ..service.request_steps import refused
from .failover import restart
from .waiting_requests import Task, kept_alive, kept_waiting, mode


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def test_changes_wait_until_lease_holders_resume(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    await restart(server)
    await bob.resume()
    change = Task(nursery, bob.change, mode(inode, 0o600))
    assert (await bob.call(meta.GetAttributes(inode))).attributes.mode == 0o644
    await kept_waiting(change, server)
    await ann.resume()
    await change.over()
    assert ann.recalled == []
    await ann.leased(inode)
    await bob.change(mode(inode, 0o640))
    assert ann.recalled == [[inode]]


async def test_only_missing_session_may_make_changes(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inode = await bob.create("file")
    await restart(server)
    peer = await server.connect()
    by_ann = functools.partial(peer.call, mutation=Mutation(ann.session, 0, 1))
    change = Task(nursery, by_ann, mode(inode, 0o600))
    await kept_waiting(change, server)
    await bob.resume()
    await change.over()
    another = Task(nursery, bob.change, mode(inode, 0o640))
    await kept_waiting(another, server)
    await ann.resume()
    await another.over()


async def test_no_lease_is_granted_while_a_write_lease_may_exist(server):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inode = await bob.create("file")
    assert await ann.claim(inode)
    await restart(server)
    await bob.resume()
    assert not (await bob.call(meta.GetAttributes(inode))).leased
    assert not (await bob.call(meta.ReadDirectory(1, 0, 10))).leased
    await ann.resume()
    await bob.leased(inode)


async def test_write_lease_request_also_waits(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inode = await bob.create("file")
    await restart(server)
    await bob.resume()
    claim = Task(nursery, bob.call, Claim(inode))
    await kept_waiting(claim, server)
    await ann.resume()
    assert (await claim.over()).leased


async def test_session_that_never_resumes_expires(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, session_lease=Duration(400)).start()
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await ann.create("file")
    await restart(server)
    await bob.resume()
    async with kept_alive(bob):
        began = trio.current_time()
        await bob.change(mode(inode, 0o600))
    assert trio.current_time() - began > 0.1


async def test_closed_session_is_not_waited_for(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await ann.create("file")
    await restart(server)
    await bob.resume()
    await bob.call(meta.CloseSession(ann.session))
    await bob.change(mode(inode, 0o600))


async def test_reopening_a_session_counts_as_resuming_it(server):
    """The client never received the reply to OpenSession, so it does not resume the session."""
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await restart(server)
    session = ann.session
    await ann.open_session()
    assert ann.session == session
    await bob.resume()
    await bob.change(mode(inode, 0o600))


async def test_session_without_leases_is_not_waited_for(server):
    ann, bob = await server.client(), await server.client()
    inode = await ann.create("file")
    await restart(server)
    await bob.resume()
    await bob.change(mode(inode, 0o600))


# --- a group -------------------------------------------------------------------------------------


class GroupPromisee(GroupClient):
    """A client that requests leases, and resumes its session only on its next call."""

    def __init__(self, group):
        super().__init__(group)
        self.recalled = []

    async def open_session(self):
        request = meta.OpenSession(self.nonce, "here", 1, leases=True)
        self.session = (await self.call(request)).session

    async def _connect(self):
        leader = await self.group.leader()
        peer = await leader.connect(self._handle)
        if self.session:
            await peer.call(meta.ResumeSession(self.session, [], []))
        self.peer = peer

    def _handle(self, incoming):
        if isinstance(incoming.request, Recall):
            self.recalled.append(incoming.request.inodes)
            incoming.reply(Returned(incoming.request.generation))


async def test_next_leader_waits_for_lease_holders(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 3).start()
    bob, ann = await group.client(), GroupPromisee(group)
    await ann.open_session()
    inode = await bob.create("file")
    assert (await ann.call(meta.GetAttributes(inode))).leased
    await (await group.leader()).stop(crash=True)
    change = Task(nursery, bob.change, mode(inode, 0o600))
    leader = await group.leader()
    await until(lambda: bob.peer is not None and not bob.peer.closed)
    await kept_waiting(change, leader)
    assert (await ann.call(meta.GetAttributes(inode))).attributes.mode == 0o644
    await change.over()
    assert (await ann.call(meta.GetAttributes(inode))).leased
    await bob.change(mode(inode, 0o640))
    assert ann.recalled == [[inode]]
    await group.agree()


async def test_follower_grants_no_leases(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 3).start()
    ann = GroupPromisee(group)
    await ann.open_session()
    assert (await ann.call(meta.GetAttributes(1))).leased
    for member in group.others(await group.leader()):
        peer = await member.connect()
        await refused(Code.NOT_LEADER, peer.call(meta.ResumeSession(ann.session, [], [])))
        assert not (await peer.call(meta.GetAttributes(1))).leased
        peer.close("asked")


# --- reclaiming write leases ----------------------------------------------------------------------


@pytest.mark.parametrize("leader_dies", [False, True])
async def test_reclaimed_write_lease_stays_valid(server, nursery, leader_dies):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inode, other = await bob.create("file"), await bob.create("other")
    assert await ann.claim(inode)
    assert await ann.claim(other)
    ann.holds_back = True
    if leader_dies:
        await restart(server)
        await bob.resume()
    else:
        ann.peer.close("for a new one")
    reading = Task(nursery, bob.call, meta.GetAttributes(inode))
    await ann.resume(claims=[inode])
    if leader_dies:
        assert not (await reading.over()).leased, "asked before she was back"
        reading = Task(nursery, bob.call, meta.GetAttributes(inode))
    await until(lambda: ann.recalled)
    await kept_waiting(reading, server)
    assert ann.recalled == [[inode]], "told anew on the new connection, and of this one only"
    ann.answer_all()
    assert (await reading.over()).leased
    assert (await bob.call(meta.GetAttributes(other))).leased
    assert ann.recalled == [[inode]]


async def test_released_write_lease_cannot_be_reclaimed(server):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inode = await bob.create("file")
    assert await ann.claim(inode)
    await bob.leased(inode)
    await refused(Code.SESSION_EXPIRED, ann.resume(claims=[inode]))
    await refused(Code.SESSION_EXPIRED, ann.resume())
