"""Reintegration uses few requests and applies each change once, despite disconnections and
kills."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.planner.placement import CHANGED_TOO, RECREATED
from tidefs.client.coda.reintegration import sender
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.client.coda.tree.records import request_of
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.metaserver.state.entries import EndSession
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness.ports import SimulatedRandomness

LARGE = b"0123456789abcdef" * 2 * KIB


def sent(cluster, before):
    """Return the types of the requests from index ``before`` onwards."""
    return [type(request) for request in cluster.calls[before:]]


async def test_many_changes_take_few_requests(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.leave()
        for number in range(200):
            await anna.put(f"/{number}", b"%d" % number)
        before = len(anna.cluster.calls)
        await anna.come_back()
        kinds = sent(anna.cluster, before)
        assert kinds.count(Reintegrate) == 2, "400 changes, 256 at once"
        assert len(kinds) < 20
        assert await bert.tree() == {f"/{number}": b"%d" % number for number in range(200)}
        assert not anna.conflicts()


async def test_large_files_are_uploaded_before_their_names_are_created(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/old", b"old")
        await anna.leave()
        for number in range(8):
            await anna.put(f"/{number}", LARGE + b"%d" % number)
        await anna.put("/old", LARGE)
        before = len(anna.cluster.calls)
        await anna.come_back()
        kinds = sent(anna.cluster, before)
        assert kinds.count(Reintegrate) == 1
        assert kinds.count(meta.Publish) == 0
        found = await bert.tree()
        assert found == {"/old": LARGE} | {f"/{one}": LARGE + b"%d" % one for one in range(8)}


async def test_a_file_rewritten_during_a_failed_send(autojump_clock, two, caplog):
    """Both content changes and a later permission change are in one batch."""
    async with two() as (anna, bert):
        await anna.put("/f", b"1")
        await anna.leave()
        await anna.put("/f", b"12")
        log = anna.local.log
        anna.local.parts.send_progress.freeze([number for number, _ in log.all()])
        await anna.put("/f", b"123")
        await anna.chmod("/f", 0o600)
        anna.local.parts.send_progress.sent()
        assert [type(request_of(change)) for _, change in log.all()] == [
            meta.Publish,
            meta.Publish,
            meta.SetAttributes,
        ]
        before = len(anna.cluster.calls)
        await anna.come_back()
        assert sent(anna.cluster, before).count(Reintegrate) == 1
        assert await bert.tree() == {"/f": b"123"}
        assert (await bert.look("/f")).mode & 0o777 == 0o600
    assert not caplog.records


async def test_a_lost_connection_costs_few_bytes_of_large_files(autojump_clock, two, monkeypatch):
    monkeypatch.setattr(sender, "UPLOADED_MAX_BYTES", 3 * len(LARGE))
    async with two() as (anna, bert):
        await anna.leave()
        for number in range(8):
            await anna.put(f"/{number}", LARGE)
        before = len(anna.cluster.calls)
        await anna.come_back()
        assert sent(anna.cluster, before).count(Reintegrate) == 3
        assert await bert.tree() == {f"/{one}": LARGE for one in range(8)}


async def test_a_remotely_changed_file_needs_no_further_transaction(autojump_clock, two):
    async with two() as (anna, bert):
        for name in "abcdef":
            await anna.put(f"/{name}", b"old")
        await anna.leave()
        for name in "abcdef":
            await anna.put(f"/{name}", b"anna")
        await bert.put("/c", b"bert")
        before = len(anna.cluster.calls)
        await anna.come_back()
        (conflict,) = anna.conflicts()
        assert sent(anna.cluster, before).count(Reintegrate) == 1
        expected = {f"/{name}": b"anna" for name in "abdef"} | {"/c": b"bert"}
        assert await bert.tree() == expected | {conflict.ours: b"anna"}


async def test_damaged_bytes_are_not_sent(autojump_clock):
    async with laptops("anna", "bert") as (anna, bert):
        await anna.put("/b", b"old")
        await anna.leave()
        for name in "abc":
            await anna.put(f"/{name}", name.encode() * 100)
        inode = anna.local.tree.find(1, b"b")
        path = anna.containers.newest(inode).path
        anna.kill()
        anna.disk.flip_bit(path, 50)
        await anna.start()
        await anna.come_back()
        assert await bert.tree() == {"/a": b"a" * 100, "/b": b"old", "/c": b"c" * 100}
        assert {conflict.path for conflict in anna.conflicts()} == {"/b"}


async def test_a_plan_follows_the_rules_for_moves_and_attributes(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.mkdir("/d")
        for name in ("mode", "moved", "twice", "source", "target"):
            await anna.put(f"/{name}", b"old")
        await anna.leave()
        await anna.chmod("/mode", 0o600)
        await anna.move("/moved", "/moved2")
        await anna.move("/twice", "/twice2")
        await anna.move("/source", "/target")
        await anna.put("/d/new", b"")
        await anna.put("/tmp", b"anna")
        await anna.move("/tmp", "/saved")
        for name in ("mode", "moved", "target"):
            await bert.put(f"/{name}", b"bert")
        await bert.move("/twice", "/twice3")
        await bert.remove("/d")
        planned = await anna.reintegration.plan(0, 100)
        assert [(one.what, one.conflict) for one in planned] == [
            ("set the attributes of /mode", ""),
            ("move /moved to /moved2", ""),
            (
                "move /twice to /twice2",
                "it was moved to /twice2 locally, and another client moved it, too",
            ),
            ("move /source to /target", CHANGED_TOO),
            ("create /d/new", RECREATED),
            ("create /tmp", ""),
            ("write /tmp (4 B)", ""),
            ("move /tmp to /saved", ""),
        ]
        await anna.come_back()
        assert [one.path for one in anna.conflicts()] == ["/twice", "/target", "/d"]


async def test_a_plan_lists_changes_and_conflicts_without_applying_them(autojump_clock, two):
    async with two() as (anna, bert):
        for name in "abc":
            await anna.put(f"/{name}", b"old")
        await anna.leave()
        await anna.put("/a", b"12345")
        await anna.put("/b", b"anna")
        await anna.user.unlink((b"c",))
        await anna.put("/c", b"")
        await anna.put("/new", b"")
        await bert.put("/b", b"bert")
        await bert.put("/new", b"bert")
        before = await bert.tree()
        planned = await anna.reintegration.plan(0, 100)
        assert [(one.what, bool(one.conflict)) for one in planned] == [
            ("write /a (5 B)", False),
            ("write /b (4 B)", True),
            ("remove /c", False),
            ("create /c", False),
            ("create /new", True),
        ]
        assert await anna.reintegration.plan(1, 2) == planned[1:3]
        assert await bert.tree() == before
        assert anna.reintegration.progress == (0, 5)
        await anna.come_back()
        assert anna.reintegration.progress == (5, 0)


async def work(laptop):
    """Make changes of many kinds to the files in ``BEFORE``."""
    user = laptop.user
    await laptop.put("/new.tmp", b"new")
    await user.rename((b"new.tmp",), (b"replaced",), 0)
    await user.mkdir((b"made",), 0o755)
    await user.rename((b"moved",), (b"made", b"moved"), 0)
    await laptop.put("/made/large", LARGE)
    await laptop.put("/written", b"written")
    await user.unlink((b"removed",))
    await laptop.put("/removed", b"another")


BEFORE = ("replaced", "moved", "written", "removed")
AFTER = {
    "/replaced": b"new",
    "/made": None,
    "/made/moved": b"old",
    "/made/large": LARGE,
    "/written": b"written",
    "/removed": b"another",
}


async def sent_in_spite_of(disturb, cluster=None):
    """Reintegrate a laptop's work while ``disturb`` interferes, and check the result."""
    async with laptops("anna", "bert", cluster=cluster) as (anna, bert):
        for name in BEFORE:
            await anna.put(f"/{name}", b"old")
        await anna.leave()
        await work(anna)
        await disturb(anna)
        await anna.come_back()
        assert await bert.tree() == AFTER
        assert await anna.tree() == AFTER
        assert not anna.conflicts()
        return len(anna.cluster.calls)


async def until_sending(laptop):
    laptop.servers.connectivity.order = Order.NONE
    while laptop.servers.state is not State.REINTEGRATING:
        await laptop.servers.changed.wait()


async def test_each_change_happens_once_though_the_client_is_killed(autojump_clock):
    """The kill comes at any moment between the first request and the last."""
    for step in range(deep(10)):

        async def kill(anna, step=step):
            await until_sending(anna)
            await trio.sleep(0.2 * step / deep(10))
            anna.kill()
            await anna.start()

        await sent_in_spite_of(kill)


class Watched(FakeCluster):
    """Signals when a batch arrives and when it is applied. ``lost`` is the number of replies to
    lose together with their session."""

    def __init__(self):
        super().__init__()
        self.arrives, self.is_done = trio.Event(), trio.Event()
        self.calls = Calls(self)
        self.lost = 0

    def apply(self, request, payload=b"", session=0):
        reply = super().apply(request, payload, session)
        if isinstance(request, Reintegrate) and request.changes:
            self.is_done.set()
            if self.lost:
                self.lost -= 1
                raise TideError(Code.SESSION_EXPIRED, "the reply")
        return reply


class Calls(list):
    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster

    def append(self, request):
        super().append(request)
        if isinstance(request, Reintegrate) and request.changes:
            self.cluster.arrives.set()


@pytest.mark.parametrize("forgotten", [False, True])
@pytest.mark.parametrize("is_done", [False, True])
async def test_a_batch_whose_sender_was_killed(autojump_clock, is_done, forgotten):
    """With ``forgotten``, the servers have closed the session of the batch."""
    cluster = Watched()

    async def kill(anna):
        await until_sending(anna)
        await (cluster.is_done if is_done else cluster.arrives).wait()
        assert cluster.is_done.is_set() is is_done
        assert anna.local.parts.send_progress.channel.effects
        anna.kill()
        for session in list(cluster.metas) if forgotten else ():
            cluster.apply(EndSession(session, expired=False))
        await anna.start()
        assert anna.local.parts.send_progress.channel.effects, "it is in the journal"

    await sent_in_spite_of(kill, cluster)
    batches = [one for one in cluster.calls if isinstance(one, Reintegrate) and one.changes]
    assert len(batches) == (1 if is_done else 2)


async def test_a_batch_whose_reply_is_lost_with_the_session(autojump_clock):
    cluster = Watched()

    async def lose(anna):
        cluster.lost = 1

    await sent_in_spite_of(lose, cluster)
    assert cluster.lost == 0


async def test_the_last_request_of_a_killed_sender_has_no_effect(autojump_clock, monkeypatch):
    """The request may be blocked on the servers until other clients answer a ``Recall``."""

    monkeypatch.setattr("tidefs.client.coda.reintegration.sender.UNITS_MAX", 1)
    cluster = FakeCluster()

    async def kill(anna):
        await until_sending(anna)
        while not anna.local.parts.send_progress.sender:  # noqa: ASYNC110
            await trio.sleep(0.001)
        sender = anna.local.parts.send_progress.sender
        anna.kill()
        cluster.calls.clear()
        await anna.start()
        anna.servers.connectivity.order = Order.NONE
        while meta.CloseSession(sender) not in cluster.calls:  # noqa: ASYNC110
            await trio.sleep(0.001)
        assert not any(isinstance(one, meta.Change) for one in cluster.calls)

    await sent_in_spite_of(kill, cluster)


async def test_power_fails_after_a_batch(autojump_clock):
    """Unsynced journal records may be lost."""
    for seed in range(deep(5)):
        cluster = Watched()

        async def crash(anna, cluster=cluster, seed=seed):
            await until_sending(anna)
            await cluster.is_done.wait()
            await trio.sleep(0.01 * seed)
            anna.kill()
            anna.disk.crash(SimulatedRandomness(seed))
            await anna.start()

        await sent_in_spite_of(crash, cluster)


async def test_a_bug_does_not_end_the_mount(autojump_clock, two, monkeypatch, caplog):
    """Changes that cannot be sent stay in the log and are retried."""
    real, calls = Sender.send, []

    async def send(self, is_due):
        calls.append(None)
        if len(calls) == 1:
            raise LookupError("a bug")
        return await real(self, is_due)

    monkeypatch.setattr(Sender, "send", send)
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/new", b"new")
        await anna.come_back()
        assert await bert.tree() == {"/new": b"new"}
    assert "this is a bug in TideFS" in caplog.text
