"""What a change waits for, and which inodes it then affects. The tests use no server."""

import pytest
import trio
import trio.testing
from tidefs.fs.attributes import Kind
from tidefs.fs.messages import meta
from tidefs.metaserver.sessions.arbiter import Arbiter, GracePeriod
from tidefs.metaserver.sessions.coherence import Coherence
from tidefs.metaserver.sessions.leases import Leases
from tidefs.metaserver.sessions.tail_gate import TailGate

ANN, BOB = 10, 20
EXCHANGE = meta.Rename(1, b"a", 1, b"b", meta.RenameFlags.EXCHANGE)


class FakeRecalls:
    """Sends no recalls. A waiter blocks until the test completes a pending recall."""

    async def wait_complete(self, recalls):
        over = trio.Event()
        for recalled in recalls:
            recalled.then(lambda recalled: over.set())
        await over.wait()

    def send(self, taken):
        pass


@pytest.fixture
def files(cluster):
    return {name: cluster.file(name) for name in (b"a", b"b")}


@pytest.fixture
def leases():
    return Leases()


@pytest.fixture
def coherence(cluster, files, leases):
    grace_period = GracePeriod()
    arbiter = Arbiter(leases, grace_period, lambda inode: True, leads=lambda: True)
    gate = TailGate(cluster.state.tables)
    return Coherence(cluster.state, leases, grace_period, arbiter, FakeRecalls(), gate, None)


def create(name, *, exclusive):
    return meta.Create(1, name, Kind.FILE, 0o644, 0, 0, 0, exclusive, False)


async def test_change_that_resolves_a_name_waits_for_its_rename(cluster, coherence, files):
    first = coherence.begin(ANN, EXCHANGE)
    assert coherence.is_free(first)
    coherence.proposed(first)
    for change in (
        meta.Unlink(1, b"a"),
        meta.RemoveDirectory(1, b"b"),
        meta.Rename(1, b"c", 1, b"b", 0),
        create(b"a", exclusive=False),
    ):
        assert not coherence.is_free(coherence.begin(BOB, change)), change
    for change in (
        meta.Unlink(1, b"c"),
        create(b"a", exclusive=True),
        meta.SetAttributes(files[b"a"], mode=0o600),
        meta.Link(files[b"a"], 1, b"b"),
    ):
        assert coherence.is_free(coherence.begin(BOB, change)), change
    second = coherence.begin(BOB, meta.Unlink(1, b"a"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(coherence.wait_free, second)
        await trio.testing.wait_all_tasks_blocked()
        cluster.do(EXCHANGE)
        coherence.end(first)
    assert {1, files[b"b"]} <= set(second.inodes), "what it is called now"
    assert coherence.is_free(coherence.begin(ANN, meta.Unlink(1, b"b")))


async def test_rename_before_the_wait_is_taken_into_account(cluster, coherence, files, leases):
    leases.lease(ANN, (1,))
    change = coherence.begin(BOB, meta.Unlink(1, b"a"))
    assert not coherence.is_free(change)
    cluster.do(EXCHANGE)
    leases.end(ANN)
    await coherence.wait_free(change)
    assert files[b"b"] in change.inodes
    leases.lease(ANN, (files[b"a"],))
    assert not leases.lease(ANN, (files[b"b"],)), "it is marked"
    coherence.end(change)
    assert leases.lease(ANN, (files[b"b"],))


async def test_inode_found_during_the_wait_is_also_recalled(cluster, coherence, files, leases):
    leases.lease(ANN, (1,))
    change = coherence.begin(BOB, meta.Unlink(1, b"a"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(coherence.wait_free, change)
        await trio.testing.wait_all_tasks_blocked()
        leases.lease(ANN, (files[b"b"],))
        cluster.do(EXCHANGE)
        for at in (1, files[b"b"]):
            (out,) = leases.pending(BOB, (at,))
            leases.complete(out)
            await trio.testing.wait_all_tasks_blocked()
    assert leases.count == 0


def test_detached_change_blocks_new_leases_of_its_session_but_recalls_none(
    coherence, files, leases
):
    change = coherence.begin(ANN, meta.SetAttributes(files[b"a"], mode=0o600))
    assert leases.lease(ANN, (files[b"a"],))
    coherence.detach(change)
    assert not leases.lease(ANN, (files[b"a"],))
    assert coherence.is_free(change), "the answer to a recall could wait for this change"
    coherence.end(change)
    assert leases.lease(ANN, (files[b"a"],))


async def test_emptying_a_directory_waits_for_only_two_recalls(cluster, coherence, leases):
    inodes = [cluster.file(b"%02d" % number) for number in range(20)]
    leases.lease(ANN, inodes)
    waits = 0
    for number in range(20):
        change = coherence.begin(BOB, meta.Unlink(1, b"%02d" % number))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(coherence.wait_free, change)
            await trio.testing.wait_all_tasks_blocked()
            for out in leases.pending(BOB, inodes):
                waits += 1
                assert number or out.inodes == (inodes[0],), "one name may be all"
                leases.complete(out)
        cluster.do(change.change)
        coherence.end(change)
    assert waits == 2


async def test_write_leases_are_not_recalled_in_advance(cluster, coherence, leases):
    inodes = [cluster.file(b"%d" % number) for number in range(4)]
    leases.lease(ANN, inodes[:3])
    leases.grant_write_lease(ANN, inodes[3])
    for number in range(2):
        change = coherence.begin(BOB, meta.Unlink(1, b"%d" % number))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(coherence.wait_free, change)
            await trio.testing.wait_all_tasks_blocked()
            (out,) = leases.pending(BOB, inodes)
            leases.complete(out)
        cluster.do(change.change)
        coherence.end(change)
    assert set(out.inodes) == {inodes[1], inodes[2]}


async def test_sizes_are_fixed_once_the_logged_changes_are_applied(coherence, files, nursery):
    logged, later = (
        coherence.begin(ANN, meta.SetAttributes(one, size=9)) for one in files.values()
    )
    coherence.proposed(logged)
    is_ended = False

    async def end():
        nonlocal is_ended
        await trio.testing.wait_all_tasks_blocked()
        is_ended = True
        coherence.end(logged)

    nursery.start_soon(end)
    async with coherence.block_resizing(lambda inode: True):
        assert is_ended
        assert not coherence.is_free(later)
    assert coherence.is_free(later)
