"""Leases over real connections: grants, recalls before a change, and waiting for holders."""

import functools

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages import locks, meta, raft
from tidefs.fs.messages.leases import Claim, ClaimFree, Confirm, GetContents, Returned
from tidefs.fs.messages.locks import LockKind, SetLock, Unlock
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Guard, Reintegrate
from tidefs.fs.messages.volumes import CreateVolume, Settings, SetVolume
from tidefs.fs.process.config import Duration
from tidefs.metaserver.sessions import recalls as recalls_module
from tidefs.metaserver.sessions import session_manager
from tidefs.metaserver.sessions.leases import Leases

from ..lease_holder import LeaseHolder
from ..live import TIMEOUT_S, Metaserver, until
from ..service.request_steps import refused, step
from .waiting_requests import Task, kept_alive, kept_waiting, mode


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def metrics(server):
    peer = await server.connect()
    values = dict((await peer.call(raft.GetMetrics())).values)
    peer.close("asked")
    return values


# --- granting leases ------------------------------------------------------------------------------


async def test_replies_carry_leases_for_sessions_that_request_them(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    nobody = await server.connect()
    made = await ann.change(meta.Create(1, b"file", Kind.FILE, 0o644, 0, 0, 0, True, False))
    assert made.leased
    inode = made.attributes.inode
    for question in (
        meta.Lookup(1, b"file"),
        meta.GetAttributes(inode),
        meta.ReadDirectory(1, 0, 10),
        meta.GetContent(inode, 0),
    ):
        assert (await ann.call(question)).leased
        assert not (await bob.call(question)).leased
        assert not (await nobody.call(question)).leased
    assert (await ann.call(meta.Open(inode, 0))).leased
    assert not (await bob.call(meta.Open(inode, 0))).leased
    assert (await metrics(server))["promises_held"] == 2, "the file and the root"
    assert not (await bob.change(mode(inode, 0o600))).leased


async def test_many_leases_are_confirmed_in_one_request(server):
    """Inodes that do not exist or are write-leased to another session are omitted."""
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inodes = [await ann.create(name) for name in ("a", "b", "c")]
    assert await bob.claim(inodes[1])
    await ann.resume()
    found = await ann.call(Confirm([*inodes, 99]))
    assert found.leased
    assert [attributes.inode for attributes in found.attributes] == [inodes[0], inodes[2]]
    await bob.change(mode(inodes[2], 0o600))
    assert ann.recalled[-1] == [inodes[2]]


@pytest.mark.parametrize("batch", [Confirm, GetContents])
async def test_a_batch_omits_an_inode_whose_write_lease_is_being_recalled(server, nursery, batch):
    """The holder may have changes that it has not sent yet."""
    writer, reader, other = [await LeaseHolder.begin(server) for _ in range(3)]
    inode = await writer.create("file")
    assert await writer.claim(inode)
    writer.holds_back = True
    waiting = Task(nursery, other.call, meta.GetAttributes(inode))
    await until(lambda: writer.held_back)
    assert (await reader.call(batch([inode]))).attributes == []
    writer.answer_all()
    await waiting.over()
    assert [one.inode for one in (await reader.call(batch([inode]))).attributes] == [inode]


async def test_uncontended_write_leases_are_granted_in_one_request(server):
    """No lease is recalled."""
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inodes = [await ann.create(name) for name in ("a", "b", "c")]
    await ann.resume()
    assert (await bob.call(meta.GetAttributes(inodes[1]))).leased
    found = await ann.call(ClaimFree([*inodes, 99]))
    assert found.leased
    assert [attributes.inode for attributes in found.attributes] == [inodes[0], inodes[2]]
    assert bob.recalled == []
    ann.recalled.clear()
    await bob.call(meta.GetAttributes(inodes[0]))
    assert ann.recalled == [[inodes[0]]], "a question is answered by who may have changed it"


async def test_append_lock_of_another_session_prevents_a_write_lease(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await ann.create("log")
    await ann.resume()
    turn = SetLock(inode, LockKind.APPEND, 1, True, 0, LOCK_END, False, 1)
    await bob.change(turn)
    assert (await ann.call(ClaimFree([inode]))).attributes == []
    await bob.change(Unlock(inode, LockKind.APPEND, 1, 0, LOCK_END))
    await ann.change(turn)
    assert len((await ann.call(ClaimFree([inode]))).attributes) == 1, "its own turn"


async def test_compound_steps_and_replayed_replies_carry_no_lease(server):
    ann = await LeaseHolder.begin(server)
    create = meta.Create(1, b"file", Kind.FILE, 0o644, 0, 0, 0, True, False)
    inode = (await ann.change(create)).attributes.inode
    again = await ann.change(create, sequence=1)
    assert again.attributes.inode == inode
    assert not again.leased
    bob = await LeaseHolder.begin(server)
    found = await bob.call(meta.Compound([step(meta.Lookup(1, b"file"))]))
    assert found.outcomes[0].fields[2] is False
    await ann.change(mode(inode, 0o600))
    assert bob.recalled == []


async def test_closed_session_gets_no_lease(server):
    ann = await LeaseHolder.begin(server)
    inode = await ann.create("file")
    await ann.leased(inode)
    await ann.call(meta.CloseSession(ann.session))
    assert (await metrics(server))["promises_held"] == 0
    assert not (await ann.call(meta.GetAttributes(inode))).leased


async def test_lease_of_a_reaped_inode_is_forgotten(server):
    ann = await LeaseHolder.begin(server)
    await ann.create("file")
    await ann.change(meta.Unlink(1, b"file"))

    with trio.fail_after(TIMEOUT_S):
        while (await metrics(server))["promises_held"] != 1:
            await trio.lowlevel.checkpoint()
    assert ann.recalled == []


# --- changes -------------------------------------------------------------------------------------


async def test_change_waits_for_lease_holders(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: ann.held_back)
    assert ann.recalled == [[inode]]
    node = await ann.call(meta.GetAttributes(inode))
    assert (node.attributes.mode, node.leased) == (0o644, False)
    await kept_waiting(change, server)
    ann.answer_all()
    assert (await change.over()).attributes.mode == 0o600
    assert (await ann.leased(inode)).mode == 0o600
    told = await metrics(server)
    assert (told["recalls_sent_total"], told["recalls_answered_total"]) == (1, 1)
    assert told["recalls_waiting"] == 0


async def test_recalled_lease_is_not_recalled_again(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    for bits in (0o600, 0o640):
        await bob.change(mode(inode, bits))
    assert ann.recalled == [[inode]]
    await ann.leased(inode)
    await bob.change(mode(inode, 0o600))
    assert ann.recalled == [[inode]] * 2


async def test_own_changes_recall_nothing(server):
    ann = await LeaseHolder.begin(server)
    inode = await ann.create("file")
    await ann.leased(inode)
    assert (await ann.change(mode(inode, 0o600))).leased
    bob = await server.client()
    await ann.change(meta.Rename(1, b"file", 1, b"name", 0))
    assert ann.recalled == []
    await bob.change(meta.Rename(1, b"name", 1, b"other", 0))
    assert [sorted(inodes) for inodes in ann.recalled] == [[1, inode]], "one for all"


async def test_failing_change_recalls_nothing(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    await ann.call(meta.ReadDirectory(1, 0, 10))
    await refused(Code.NO_ENTRY, bob.change(meta.Unlink(1, b"x")))
    assert ann.recalled == []


async def test_change_that_becomes_invalid_during_the_recall_fails(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await ann.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    unlink = Task(nursery, refused, Code.NO_ENTRY, bob.change(meta.Unlink(1, b"file")))
    await until(lambda: ann.held_back)
    await ann.change(meta.Unlink(1, b"file"))
    with trio.fail_after(TIMEOUT_S):
        while (await ann.call(meta.GetSpace())).inodes > 1:  # one more entry reaps the file
            await trio.lowlevel.checkpoint()
    logged = (await metrics(server))["log_last_index"]
    ann.answer_all()
    await unlink.over()
    assert (await metrics(server))["log_last_index"] == logged
    carl = await server.client()
    assert (await carl.change(meta.MakeDirectory(1, b"file", 0o755, 0, 0))).attributes.inode
    await refused(Code.NO_ENTRY, bob.change(meta.Unlink(1, b"file"), sequence=1))


async def test_no_lease_while_another_session_changes_the_inode(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    inode = await bob.create("file")
    before = len(server.disk.syncs)
    server.disk.sync_gate = trio.Event()
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: len(server.disk.syncs) > before)
    assert not (await ann.call(meta.GetAttributes(inode))).leased
    assert not (await ann.call(meta.ReadDirectory(1, 0, 10))).leased
    assert (await bob.call(meta.GetAttributes(inode))).leased
    assert (await ann.call(meta.GetAttributes(1))).leased
    server.disk.sync_gate.set()
    assert (await change.over()).leased
    assert (await ann.leased(inode)).mode == 0o600


async def test_reply_carries_no_lease_if_another_session_changes_its_inodes(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    before = len(server.disk.syncs)
    server.disk.sync_gate = trio.Event()
    made = []
    for who, name in ((ann, b"a"), (bob, b"b")):
        request = meta.Create(1, name, Kind.FILE, 0o644, 0, 0, 0, True, False)
        made.append(Task(nursery, who.change, request))
        await until(lambda: len(server.disk.syncs) > before)
    peer = await server.connect()
    await peer.call(meta.GetAttributes(1))
    server.disk.sync_gate.set()
    first, second = [await one.over() for one in made]
    assert (first.leased, second.leased) == (False, True), "bob's was under way when ann's was"


async def test_crossing_changes_wait_only_for_recall_replies(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    one, two = await ann.create("one"), await ann.create("two")
    await ann.leased(one)
    await bob.leased(two)
    await bob.leased(one)
    await ann.leased(two)
    ann.holds_back = bob.holds_back = True
    changes = [
        Task(nursery, ann.change, mode(two, 0o600)),
        Task(nursery, bob.change, mode(one, 0o600)),
    ]
    await until(lambda: ann.held_back and bob.held_back)
    assert (ann.recalled, bob.recalled) == ([[one]], [[two]])
    ann.answer_all()
    await changes[1].over()
    await kept_waiting(changes[0], server)
    bob.answer_all()
    await changes[0].over()


async def test_names_renamed_during_a_recall_are_resolved_again(server, nursery):
    ann, bob, carl = [await LeaseHolder.begin(server) for _ in range(3)]
    await bob.create("x")
    other = await bob.create("y")
    await ann.leased(1)
    ann.holds_back = carl.holds_back = True
    unlink = Task(nursery, bob.change, meta.Unlink(1, b"x"))
    await until(lambda: ann.held_back)
    await ann.change(meta.Rename(1, b"y", 1, b"x", 0))
    await carl.leased(other)
    ann.answer_all()
    await until(lambda: carl.held_back)
    assert carl.recalled == [[other]]
    await kept_waiting(unlink, server)
    carl.answer_all()
    assert (await unlink.over()).attributes.inode == other


async def test_retry_of_a_waiting_change_waits_with_it(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    change = mode(inode, 0o600)
    tasks = [Task(nursery, functools.partial(bob.change, sequence=2), change) for _ in range(2)]
    await until(lambda: ann.held_back)
    await refused(Code.BUSY, bob.change(change, sequence=3))
    ann.answer_all()
    first, second = [await task.over() for task in tasks]
    assert first.attributes == second.attributes
    assert ann.recalled == [[inode]]


async def test_a_change_in_a_compound_waits_as_well(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    compound = meta.Compound([step(mode(inode, 0o600)), step(meta.GetAttributes(inode))])
    found = Task(nursery, bob.change, compound)
    await until(lambda: ann.held_back)
    await kept_waiting(found, server)
    ann.answer_all()
    assert (await found.over()).code == 0


# --- unresponsive holders -------------------------------------------------------------------------


async def test_disconnected_holder_is_waited_for_until_it_resumes(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.peer.close("gone")
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await kept_waiting(change, server)
    await ann.resume()
    await change.over()
    assert ann.recalled == []
    await ann.leased(inode)
    await bob.change(mode(inode, 0o640))
    assert ann.recalled == [[inode]], "on the new connection"


async def test_holder_that_disconnects_during_a_recall_is_waited_for(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: ann.held_back)
    ann.peer.close("gone")
    await kept_waiting(change, server)
    await ann.resume()
    await change.over()
    assert (await metrics(server))["recalls_waiting"] == 0


LEASE_S = 0.4


@pytest.fixture
async def hasty(tmp_path, nursery):
    """A server with a short session lease."""
    lease = Duration(int(LEASE_S * 1000))
    return await Metaserver(tmp_path, nursery, session_lease=lease).start()


async def test_absent_holder_is_waited_for_until_its_session_lease_expires(hasty):
    ann, bob = await LeaseHolder.begin(hasty), await hasty.client()
    inode = await ann.create("file")
    await ann.leased(inode)
    ann.peer.close("gone")
    async with kept_alive(bob):
        await bob.change(mode(inode, 0o600))
    await refused(Code.SESSION_EXPIRED, ann.resume())
    told = await metrics(hasty)
    assert (told["promises_held"], told["recall_sessions_ended_total"]) == (0, 0)
    assert told["recall_longest_ms"] > 0


async def test_live_session_that_ignores_a_recall_is_ended(hasty):
    ann, bob = await LeaseHolder.begin(hasty), await hasty.client()
    inode = await ann.create("file")
    await ann.leased(inode)
    ann.holds_back = True
    async with kept_alive(ann, bob):
        began = trio.current_time()
        await bob.change(mode(inode, 0o600))
        assert trio.current_time() - began >= LEASE_S
        await until(lambda: ann.peer.closed)
    await refused(Code.SESSION_EXPIRED, ann.resume())
    assert (await metrics(hasty))["recall_sessions_ended_total"] == 1


async def test_holder_that_fails_a_recall_must_reconnect(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await bob.create("file")
    await ann.leased(inode)
    ann.fails = True
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: ann.peer.closed)
    await kept_waiting(change, server)
    await ann.resume()
    await change.over()


async def test_change_sent_before_a_resumption_counts_as_foreign(server, nursery):
    """The reply went to the old connection, and the client may never retry the change."""
    ann = await LeaseHolder.begin(server)
    inode = await ann.create("file")
    before = len(server.disk.syncs)
    server.disk.sync_gate = trio.Event()
    nursery.start_soon(refused, Code.DISCONNECTED, ann.change(mode(inode, 0o600)))
    await until(lambda: len(server.disk.syncs) > before)
    await ann.resume()
    assert not (await ann.call(meta.GetAttributes(inode))).leased
    again = Task(nursery, functools.partial(ann.change, sequence=2), mode(inode, 0o600))
    await kept_waiting(again, server)
    server.disk.sync_gate.set()
    assert (await again.over()).leased
    assert (await ann.leased(inode)).mode == 0o600


async def test_delayed_resumption_on_an_older_connection_ends_no_lease(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await ann.create("file")
    abandoned = await server.connect(ann.handle)
    await ann.resume()
    await ann.leased(inode)
    await refused(Code.DISCONNECTED, abandoned.call(meta.ResumeSession(ann.session, [], [])))
    await bob.change(mode(inode, 0o600))
    assert ann.recalled == [[inode]]


async def test_grants_recalls_and_locks_have_generations(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode = await ann.create("file")
    first = await ann.claim(inode)
    lock = await ann.change(SetLock(inode, LockKind.WHOLE, 1, True, 0, LOCK_END, False, 1))
    ann.holds_back = True
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: ann.held_back)
    assert ann.held_back[0].request.generation == lock.generation == first
    ann.held_back[0].reply(Returned(first + 1))
    await ann.peer.wait_closed()
    assert not change.is_over
    await ann.resume()
    await change.over()
    assert await ann.claim(inode) > first


async def test_inode_created_by_write_back_is_write_leased_to_its_creator(server):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    log = await ann.change(BeginLog(0))
    request = meta.Create(1, b"file", Kind.FILE, 0o644, 0, 0, 0, True, False)
    made = BatchedChange(request.METHOD, unpack(pack(request)), 5, inode=log.first)
    assert (await ann.change(Reintegrate(log.log, 1, [made]))).refused == []
    assert (await bob.call(meta.GetAttributes(log.first))).attributes.mtime_ns == 5
    assert ann.recalled == [[log.first]]


async def test_a_guard_recalls_a_write_lease(server):
    """The holder may have changed the inode without sending that change yet."""
    ann, bob = await LeaseHolder.begin(server), await server.client()
    inode, log = await bob.create("file"), await bob.change(BeginLog(0))
    assert await ann.claim(inode)
    await bob.change(Reintegrate(log.log, 1, [], guards=[Guard(inode, 0, 0, [])]))
    assert ann.recalled == [[inode]]


async def test_volume_with_a_quota_limits_write_back(server):
    """A new quota recalls the write leases."""
    ann, bob = await LeaseHolder.begin(server), await server.client()
    assert not (await ann.call(Claim(1))).limited
    assert ann.recalled == []
    await bob.change(SetVolume(1, Settings(inodes_max=100)))
    assert ann.recalled == [[1]]
    assert (await ann.call(Claim(1))).limited
    await bob.change(SetVolume(1, Settings(inodes_max=0)))
    volume = await bob.change(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings()))
    assert (await ann.call(Claim(volume.root))).limited


# --- the limit on the number of leases ------------------------------------------------------------


async def test_oldest_leases_are_recalled_to_free_space(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(session_manager, "Leases", functools.partial(Leases, most=4))
    monkeypatch.setattr(recalls_module, "LEASES_RECALLED_AT_ONCE", 2)
    server = await Metaserver(tmp_path, nursery).start()
    bob, ann = await server.client(), await LeaseHolder.begin(server)
    inodes = [await bob.create(f"file{number}") for number in range(6)]
    for inode in inodes[:4]:
        await ann.leased(inode)
    assert ann.recalled == []
    await ann.leased(inodes[4])
    await until(lambda: ann.recalled == [inodes[:2]])
    assert (await metrics(server))["promises_held"] == 3
    for inode in inodes[:4]:
        assert await ann.claim(inode)
    assert ann.recalled[1:] == [inodes[2:4], [inodes[4], inodes[0]]], "also what is held alone"
    assert (await ann.call(meta.GetAttributes(inodes[5]))).leased


# --- locks ---------------------------------------------------------------------------------------


async def test_lock_recalls_only_write_leases(server):
    ann, bob, carl = await LeaseHolder.begin(server), await server.client(), await server.client()
    inode = await bob.create("file")

    def lock(*, exclusive):
        kind = locks.LockKind.RANGE
        return locks.SetLock(inode, kind, 1, exclusive, 0, LOCK_END, False, 1)

    await ann.leased(inode)
    await bob.change(lock(exclusive=False))
    assert ann.recalled == []
    assert await ann.claim(inode)
    await carl.change(lock(exclusive=False))
    assert ann.recalled == [[inode]]


async def test_pending_change_is_dropped_once_its_session_is_reported_expired(server, nursery):
    """The client may have repeated the change in its next session."""
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    await ann.leased(1)
    ann.holds_back = True
    nursery.start_soon(refused, Code.DISCONNECTED, bob.create("made"))
    await until(lambda: ann.held_back)
    never_held = 1
    await refused(Code.SESSION_EXPIRED, bob.resume(claims=[never_held]))
    ann.answer_all()
    carl = await server.client()
    await carl.create("after that")
    await refused(Code.NO_ENTRY, carl.call(meta.Lookup(1, b"made")))
