"""Write leases over real connections: who holds them, and which requests wait for a recall."""

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.messages import meta
from tidefs.fs.messages.leases import Claim
from tidefs.metaserver.sessions import coherence

from ..lease_holder import LeaseHolder
from ..live import Metaserver, until
from ..service.request_steps import refused, step
from .waiting_requests import Task, kept_waiting, mode


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


@pytest.fixture
async def ann(server):
    return await LeaseHolder.begin(server)


@pytest.fixture
async def bob(server):
    return await LeaseHolder.begin(server)


@pytest.fixture
async def inode(bob):
    return await bob.create("file")


def questions(inode):
    return [
        meta.Lookup(1, b"file"),
        meta.GetAttributes(inode),
        meta.ReadDirectory(1, 0, 10),
        meta.ListXattrs(inode),
        meta.Open(inode, 0),
        meta.GetContent(inode, 0),
        meta.GetLayout(inode, 0, 1, False),
        meta.GetExtents(inode, 0),
        meta.Compound([step(meta.GetAttributes(1)), step(meta.GetAttributes(inode))]),
    ]


@pytest.mark.parametrize("at", range(9))
async def test_read_waits_until_the_write_lease_is_recalled(server, nursery, ann, bob, inode, at):
    question = questions(inode)[at]
    assert await ann.claim(inode)
    ann.holds_back = True
    for _ in range(3):
        await ann.call(question)
    assert ann.recalled == [], "it may ask itself"
    asked = Task(nursery, bob.call, question)
    await until(lambda: ann.held_back)
    assert ann.recalled == [[inode]]
    await ann.change(meta.Commit(inode, 5, None, [], [], 0, False))
    await kept_waiting(asked, server)
    ann.answer_all()
    answer = await asked.over()
    if isinstance(answer, meta.Content | meta.Layout | meta.Extents | meta.Node):
        assert answer.attributes.size == 5


@pytest.mark.parametrize("asks", [meta.Open, meta.GetLayout])
async def test_a_session_that_ends_while_it_waits_gets_nothing(
    server, nursery, ann, bob, inode, asks
):
    """Nothing would release the open file or reservation, so the file would never be reaped."""
    question = meta.Open(inode, 0) if asks is meta.Open else meta.GetLayout(inode, 0, 1, True)
    assert await ann.claim(inode)
    ann.holds_back = True
    asked = Task(nursery, refused, Code.SESSION_EXPIRED, bob.call(question))
    await until(lambda: ann.held_back)
    await bob.call(meta.CloseSession(bob.session))
    ann.answer_all()
    await asked.over()


async def test_unhindered_read_is_refused_without_a_recall(ann, bob, inode):
    question = meta.ReadDirectory(1, 0, 10, unhindered=True)
    assert len((await bob.call(question)).entries) == 1
    assert await ann.claim(inode)
    await refused(Code.WOULD_BLOCK, bob.call(question))
    assert ann.recalled == []
    assert len((await ann.call(question)).entries) == 1, "it holds that itself"


async def test_caller_without_a_session_also_waits(server, nursery, ann, inode):
    assert await ann.claim(inode)
    ann.holds_back = True
    nobody = await server.connect()
    asked = Task(nursery, nobody.call, meta.GetAttributes(inode))
    await until(lambda: ann.held_back)
    ann.answer_all()
    await asked.over()


async def test_negative_lookup_waits_for_the_write_lease_on_the_directory(
    server, nursery, ann, bob
):
    assert await ann.claim(1)
    ann.holds_back = True
    asked = Task(nursery, refused, Code.NO_ENTRY, bob.call(meta.Lookup(1, b"x")))
    await until(lambda: ann.held_back)
    await kept_waiting(asked, server)
    ann.answer_all()
    await asked.over()


async def test_write_lease_request_recalls_shared_leases(server, nursery, ann, bob, inode):
    carl = await LeaseHolder.begin(server)
    await ann.leased(inode)
    await carl.leased(inode)
    ann.holds_back = True
    claim = Task(nursery, bob.claim, inode)
    await until(lambda: ann.held_back and carl.recalled)
    assert not (await carl.call(meta.GetAttributes(inode))).leased, "somebody wants it alone"
    await kept_waiting(claim, server)
    ann.answer_all()
    assert await claim.over()
    assert bob.recalled == []


async def test_change_recalls_a_write_lease(server, nursery, ann, bob, inode):
    assert await ann.claim(inode)
    ann.holds_back = True
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: ann.held_back)
    assert not (await ann.change(mode(inode, 0o640))).leased, "bob's is under way"
    await kept_waiting(change, server)
    ann.answer_all()
    assert (await change.over()).attributes.mode == 0o600


async def test_change_is_refused_only_after_the_holder_has_written_back(server, nursery, ann, bob):
    """The holder may have removed the obstacle without sending that change yet."""
    directory = (await bob.change(meta.MakeDirectory(1, b"folder", 0o755, 0, 0))).attributes.inode
    await bob.change(meta.Create(directory, b"file", Kind.FILE, 0o644, 0, 0, 0, True, False))
    assert await ann.claim(directory)
    ann.holds_back = True
    removal = Task(nursery, bob.change, meta.RemoveDirectory(1, b"folder"))
    await until(lambda: ann.held_back)
    await ann.change(meta.Unlink(directory, b"file"))
    ann.answer_all()
    await removal.over()
    await refused(Code.NO_ENTRY, bob.change(meta.RemoveDirectory(1, b"folder")))


async def test_create_of_an_existing_file_recalls_its_write_lease(server, nursery, ann, bob):
    inode = await ann.create("file")
    assert await ann.claim(inode)
    ann.holds_back = True
    create = meta.Create(1, b"file", Kind.FILE, 0o644, 0, 0, 0, False, False)
    found = Task(nursery, bob.change, create)
    await until(lambda: [inode] in ann.recalled)
    ann.answer_all()
    assert (await found.over()).leased


async def test_write_lease_request_waits_for_a_change_in_progress(server, nursery, ann, bob, inode):
    before = len(server.disk.syncs)
    server.disk.sync_gate = trio.Event()
    change = Task(nursery, bob.change, mode(inode, 0o600))
    await until(lambda: len(server.disk.syncs) > before)
    claim = Task(nursery, ann.call, Claim(inode))
    await kept_waiting(claim, server)
    server.disk.sync_gate.set()
    await change.over()
    node = await claim.over()
    assert (node.attributes.mode, bool(node.leased)) == (0o600, True)


async def test_competing_write_lease_requests_are_served_in_order(server, nursery, ann, bob, inode):
    await ann.leased(inode)
    await bob.leased(inode)
    ann.holds_back = bob.holds_back = True
    first = Task(nursery, ann.claim, inode)
    await until(lambda: bob.held_back)
    second = Task(nursery, bob.claim, inode)
    await kept_waiting(second, server)
    assert ann.recalled == []
    bob.answer_all()
    assert await first.over()
    await until(lambda: ann.held_back)
    await kept_waiting(second, server)
    ann.answer_all()
    assert await second.over()
    assert (ann.recalled, bob.recalled) == ([[inode]], [[inode]])


class Greedy(LeaseHolder):
    """Requests the write lease again as soon as it releases it."""

    def answer(self, incoming):
        super().answer(incoming)
        self.peer.post(Claim(incoming.request.inodes[0]), done=lambda reply, payload: None)


async def test_repeated_write_lease_requests_do_not_starve_others(server, bob, inode, monkeypatch):
    monkeypatch.setattr(coherence, "WRITE_LEASE_TIMEOUT_MS", 1_000)
    greedy = await Greedy.begin(server)
    carl = await server.client()
    for _ in range(10):
        assert await greedy.claim(inode)
        assert await bob.claim(inode)
        await carl.call(meta.GetAttributes(inode))
        assert await greedy.claim(inode)
        given_up = len(greedy.recalled)
        await carl.call(meta.GetAttributes(inode))
        await carl.call(meta.GetSpace())
        assert len(greedy.recalled) == given_up + 1


async def test_write_lease_request_times_out(server, ann, bob, inode, monkeypatch):
    monkeypatch.setattr(coherence, "WRITE_LEASE_TIMEOUT_MS", 50)
    await bob.leased(inode)
    bob.holds_back = True
    assert not await ann.claim(inode)
    bob.answer_all()
    monkeypatch.undo()
    assert await ann.claim(inode)


async def test_session_without_leases_gets_no_write_lease(server, ann, inode):
    client = await server.client()
    await refused(Code.INVALID, client.call(Claim(inode)))
    await refused(Code.INVALID, (await server.connect()).call(Claim(inode)))
    await refused(Code.STALE_HANDLE, ann.call(Claim(999)))


async def test_write_lease_ends_with_the_session(server, nursery, ann, bob, inode):
    assert await ann.claim(inode)
    ann.peer.close("gone")
    asked = Task(nursery, bob.call, meta.GetAttributes(inode))
    await kept_waiting(asked, server)
    await ann.resume()
    assert (await asked.over()).leased
    assert await ann.claim(inode)
    await ann.call(meta.CloseSession(ann.session))
    await bob.leased(inode)
