"""Requests without a task follow the same rules as other requests of ``MetaClient``."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
import trio
import trio.testing
from tidefs.client.servers.future import Future, then
from tidefs.client.servers.leader_link import SessionOwner
from tidefs.client.servers.metaserver import MetaClient
from tidefs.client.servers.session import IN_DOUBT, REPEATED
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CALL_TIMEOUT_MS
from tidefs.fs.messages.locks import LocksGranted
from tidefs.fs.messages.meta import (
    Content,
    GetAttributes,
    Node,
    Open,
    Removed,
    ResumeSession,
    SetXattr,
    Unlink,
)
from tidefs.tests.client.fake_servers import (
    CUT,
    SILENCE,
    World,
    always,
    once,
    until,
)
from tidefs.tests.client.garbage import garbage
from tidefs.tests.client.holding import (
    GET,
    NODE,
    OPEN,
    Heard,
    Holding,
    Settled,
    linked,
    still_waits,
)
from tidefs.tests.client.servers.scripted_metaservers import CREATE, REMOVED, UNLINK

REFUSED = sorted(REPEATED - {Code.SESSION_EXPIRED})


async def test_a_reply_is_processed_without_a_task(autojump_clock):
    async with linked() as (meta, client):
        before = trio.lowlevel.current_statistics().tasks_living
        ran, heard = [], Heard()
        coming = then(client.start(GET), lambda reply: ran.append(reply) or "shown")
        heard.of(coming)
        assert trio.lowlevel.current_statistics().tasks_living == before
        assert await heard.wait() == "shown"
        assert ran == [NODE]
        meta.rules.append(always(GetAttributes, (NODE, b"payload")))
        reply, payload = await client.start_exchange(GET)
        assert (reply, bytes(payload)) == (NODE, b"payload")
        assert trio.lowlevel.current_statistics().tasks_living == before


async def test_a_final_error_is_delivered_and_frees_the_slot(autojump_clock):
    async with linked() as (meta, client):
        meta.rules.append(always(Unlink, TideError(Code.NO_ENTRY, "name")))
        heard = Heard()
        for count in range(1, meta.slots + 3):
            heard.of(client.start(UNLINK))
            assert (await heard.wait(count)).code is Code.NO_ENTRY
        assert len(set(meta.mutations_of(Unlink))) == meta.slots + 2


@pytest.mark.parametrize("request_", [UNLINK, GET], ids=["change", "question"])
@pytest.mark.parametrize("trouble", [*REFUSED, CUT, SILENCE])
async def test_what_fails_at_the_first_try_is_sent_again_and_answered_once(
    autojump_clock, trouble, request_
):
    async with linked() as (meta, client):
        trouble = trouble if isinstance(trouble, str) else TideError(trouble, "", delay_ms=3)
        meta.rules.append(once(type(request_), trouble))
        heard = Heard()
        heard.of(client.start(request_))
        await heard.wait()
        assert type(heard.all[0]) is (Removed if request_ is UNLINK else Node)
        first, again = meta.mutations_of(type(request_))
        assert first == again
        assert client.session == 100
        for _ in range(meta.slots):  # all slots are free again
            assert type(client.start(UNLINK)) is Future
        await trio.sleep(CALL_TIMEOUT_MS / 1000)
        assert len(heard.all) == 1


async def test_a_late_reply_is_not_delivered_twice(autojump_clock):
    async with linked() as (meta, client):
        meta.holds = (Unlink,)
        heard = Heard()
        heard.of(client.start(UNLINK))
        await until(lambda: len(meta.held) == 2)
        for incoming in meta.held:
            incoming.reply(REMOVED)
        await heard.wait()
        await trio.sleep(1)
        assert len(heard.all) == 1


async def test_a_request_refused_for_an_expired_session_is_resent_in_the_next(autojump_clock):
    async with linked() as (meta, client):
        meta.rules.append(once(Unlink, TideError(Code.SESSION_EXPIRED, "100")))
        meta.alive.clear()
        heard = Heard()
        heard.of(client.start(UNLINK))
        assert await heard.wait() == REMOVED
        assert [m.session for m in meta.mutations_of(Unlink)] == [100, 101]


@pytest.mark.parametrize("code", sorted(IN_DOUBT))
async def test_a_request_in_doubt_is_not_repeated_in_a_new_session(autojump_clock, code):
    async with linked() as (meta, client):
        meta.alive.clear()
        meta.rules.append(once(Unlink, TideError(Code.SESSION_EXPIRED, "100")))
        meta.rules.append(once(Unlink, TideError(code, "")))
        heard = Heard()
        heard.of(client.start(UNLINK))
        assert (await heard.wait()).code is Code.SESSION_EXPIRED
        assert {m.session for m in meta.mutations_of(Unlink)} == {100}


async def test_a_request_refused_as_busy_is_not_in_doubt(autojump_clock):
    async with linked() as (meta, client):
        meta.rules.append(once(Unlink, TideError(Code.BUSY, "", delay_ms=20_000)))
        heard = Heard()
        heard.of(client.start(UNLINK))
        await until(lambda: meta.of(Unlink))
        meta.alive.clear()
        assert await heard.wait() == REMOVED
        assert [m.session for m in meta.mutations_of(Unlink)] == [100, 101]


async def test_requests_in_flight_survive_a_lost_connection(autojump_clock):
    async with linked() as (meta, client):
        meta.holds = (Unlink, GetAttributes, Open)
        heard = Heard()
        for request in (UNLINK, GET, OPEN, UNLINK):
            heard.of(client.start(request))
        await until(lambda: len(meta.held) == 4)
        meta.holds = ()
        meta.cut()
        await heard.wait(4)
        assert set(map(type, heard.all)) == {Removed, Node, Content}
        assert len(set(meta.mutations_of(Unlink))) == 2
        assert len(meta.mutations_of(Unlink)) == 4


async def test_closing_the_client_fails_all_requests(autojump_clock):
    async with linked() as (meta, client):
        meta.holds = (Unlink, GetAttributes, Open, type(CREATE))
        heard, ended = Heard(), []
        for request in (UNLINK, GET, OPEN, CREATE):
            heard.of(client.start(request))

        async def wait(request):
            with suppress(TideError):
                await client.start(request)
            ended.append(request)

        async with trio.open_nursery() as callers:
            for _ in range(3):  # the last one finds no slot
                callers.start_soon(wait, UNLINK)
            await until(lambda: len(meta.held) == 6)
            await client.close()
        await heard.wait(4)
        assert {error.code for error in heard.all} == {Code.DEVICE_ERROR}
        assert len(ended) == 3
        assert still_waits(client.start(GET))
        with pytest.raises(TideError):
            await client.start(GET)


@pytest.mark.parametrize("is_sent_again", [False, True])
async def test_an_abandoned_request_does_not_block_the_close(autojump_clock, is_sent_again):
    async with linked() as (meta, client):
        meta.holds = (Unlink,)
        heard = Heard()
        coming = heard.of(client.start(UNLINK))
        coming.cancel()
        if is_sent_again:
            await until(lambda: meta.held)
            meta.held[0].fail(TideError(Code.UNAVAILABLE, ""))
            await until(lambda: len(meta.held) == 2)
        async with trio.open_nursery() as callers:
            callers.start_soon(client.settled)
            await client.close()
        assert heard.all == []


async def test_the_client_is_cancelled_from_outside():
    async with trio.open_nursery() as nursery:
        world = World(nursery)
        meta = await Holding(world).start()
        client = MetaClient(world.ports("client"), [meta.address], SessionOwner("client", 42))
        scope = trio.CancelScope()
        gone = trio.Event()

        async def run():
            with scope:
                await client.run()
            gone.set()

        nursery.start_soon(run)
        await client.wait_linked()
        meta.holds = (Unlink, GetAttributes)
        heard = Heard()
        for request in (UNLINK, GET):
            heard.of(client.start(request))
        with trio.CancelScope() as caller:
            nursery.start_soon(cancel_when_gone, gone, caller)
            scope.cancel()
            await client.call(UNLINK)  # the request can be neither answered nor handed over
        assert [error.code for error in heard.all] == [Code.DEVICE_ERROR] * 2
        nursery.cancel_scope.cancel()


async def cancel_when_gone(gone, scope):
    await gone.wait()
    scope.cancel()


async def test_with_all_slots_taken_a_mutation_waits_and_a_query_does_not(autojump_clock):
    async with linked() as (meta, client):
        meta.holds = (Unlink,)
        heard, got = Heard(), []
        for _ in range(meta.slots):
            heard.of(client.start(UNLINK))
        coming = client.start(UNLINK)
        assert type(coming) is not Future

        async def wait():
            got.append(await coming)

        async with trio.open_nursery() as callers:
            callers.start_soon(wait)
            assert await client.start(GET) == NODE
            await until(lambda: len(meta.held) == meta.slots)
            meta.held.pop().reply(REMOVED)
            await until(lambda: len(meta.held) == meta.slots)
            for incoming in meta.held:
                incoming.reply(REMOVED)
        assert len(heard.all) == meta.slots
        assert len(set(meta.mutations_of(Unlink))) == meta.slots + 1


async def test_slots_are_granted_in_order_of_arrival(autojump_clock):
    """A completion callback sends a new request in the same pass, before any waiter has run."""
    async with linked() as (meta, client):
        left, got = 1000, []

        def ask(_=None):
            nonlocal left
            left -= 1
            if left and not got:
                coming = client.start(SetXattr(5, b"user.a", b"v", 0))
                if type(coming) is Future:
                    coming.on_resolved(ask)
                else:
                    callers.start_soon(wait, coming)

        async def wait(coming):
            got.append(await coming)

        async with trio.open_nursery() as callers:
            for _ in range(meta.slots):
                ask()
            callers.start_soon(wait, client.start(UNLINK))
        assert left > 900
        assert REMOVED in got


async def test_a_soft_mount_times_out(autojump_clock):
    async with linked(timeout_ms=3_000) as (meta, client):
        meta.rules.append(once(GetAttributes, SILENCE, 5))
        meta.rules.append(once(Unlink, SILENCE, 5))
        for request in (GET, UNLINK):
            start = trio.current_time()
            with pytest.raises(TideError) as failed:
                await client.start(request)
            assert failed.value.code is Code.TIMED_OUT
            assert "soft" in str(failed.value)
            assert trio.current_time() - start == pytest.approx(3, abs=0.1)


# --- cancellation


async def test_an_abandoned_mutation_keeps_its_slot_until_it_is_answered(autojump_clock):
    async with linked() as (meta, client):
        meta.holds = (Unlink,)
        heard = Heard()
        waiting = [heard.of(client.start(UNLINK)) for _ in range(meta.slots)]
        waiting[1].cancel()
        assert type(client.start_exchange(GET)) is Future
        await until(lambda: len(meta.held) == meta.slots)
        assert still_waits(client.start(UNLINK))
        settled = Settled(client)
        async with trio.open_nursery() as callers:
            callers.start_soon(settled.wait)
            await trio.testing.wait_all_tasks_blocked()
            meta.held[0].reply(REMOVED)
            await heard.wait()
            assert not settled.done, "that was another one"
            meta.held[1].reply(REMOVED)
        assert len(heard.all) == 1
        assert type(client.start(UNLINK)) is Future
        assert type(client.start(UNLINK)) is Future


async def test_a_change_of_a_cancelled_task_is_answered_nevertheless(autojump_clock):
    async with linked() as (meta, client):
        meta.rules.append(once(Unlink, TideError(Code.UNAVAILABLE, "")))
        learnt = []
        async with trio.open_nursery() as callers:

            async def wait():
                await then(client.start(UNLINK), learnt.append, learnt.append)

            callers.start_soon(wait)
            await trio.testing.wait_all_tasks_blocked()
            callers.cancel_scope.cancel()
        await client.settled()
        first, again = meta.mutations_of(Unlink)
        assert first == again
        assert learnt == []


@pytest.mark.parametrize("when", ["at once", "when it is sent again", "when it is answered"])
async def test_settled_waits_for_a_request_that_was_just_abandoned(autojump_clock, when):
    async with linked() as (meta, client):
        meta.holds = (Unlink,)
        heard = Heard()
        coming = heard.of(client.start(UNLINK))
        if when != "at once":
            await until(lambda: meta.held)
            meta.held[0].fail(TideError(Code.UNAVAILABLE, ""))
            await until(lambda: len(meta.held) == 2)
        if when == "when it is answered":
            meta.held[-1].reply(REMOVED)
            await heard.wait()
        coming.cancel()
        settled = Settled(client)
        with trio.move_on_after(1):
            await settled.wait()  # immediately after the cancellation
        assert settled.done == (when == "when it is answered")
        for incoming in meta.held:
            incoming.reply(REMOVED)
        meta.holds = ()
        await client.settled()


# --- order, bugs, garbage


class Events:
    def __init__(self, order):
        self._order = order

    async def resuming(self): ...

    def linked(self):
        self._order.append("linked")

    def expired(self, session):
        self._order.append("expired")

    def granted(self, notice):
        self._order.append("notice")


@pytest.mark.parametrize("is_first", [True, False])
async def test_a_reply_and_a_notification_are_processed_in_the_order_sent(autojump_clock, is_first):
    async with linked() as (meta, client):
        order = []
        client.listen(Events(order))
        meta.holds = (GetAttributes, Unlink)
        for request in (GET, UNLINK):
            then(client.start(request), lambda reply: order.append(type(reply).__name__))
        await until(lambda: len(meta.held) == 2)
        question, change = meta.held
        if is_first:
            question.reply(NODE)
        question.peer.notify(LocksGranted(100, []), more=True)  # all in one pass
        change.reply(REMOVED)
        question.reply(NODE)
        await until(lambda: len(order) == 3)
        wanted = ["Node", "notice", "Removed"] if is_first else ["notice", "Removed", "Node"]
        assert order == wanted


@contextmanager
def broken(part: object, method: str) -> Iterator[None]:
    async def fail(*_):
        raise ValueError("a bug")

    setattr(part, method, fail)
    try:
        yield
    finally:
        delattr(part, method)


async def test_a_bug_is_reported_and_the_connection_survives(autojump_clock, caplog):
    async with linked() as (meta, client):
        heard = Heard()
        bug = ValueError("a bug")

        def fail(_):
            raise bug

        for request in (UNLINK, GET, OPEN):
            heard.of(then(client.start(request), fail))
        await heard.wait(3)
        assert heard.all == [bug] * 3
        client.start(GET).on_resolved(fail)  # a bug in the listener
        client.start(UNLINK).on_resolved(fail)
        assert await client.start(GET) == NODE
        assert "a bug" in caplog.text
        for _ in range(meta.slots):
            heard.of(client.start(UNLINK))
        await heard.wait(3 + meta.slots)
        assert meta.of(ResumeSession) == []


async def test_a_bug_during_a_retry_is_reported_and_the_client_survives(autojump_clock):
    async with linked() as (meta, client):
        heard = Heard()
        meta.rules.append(once(GetAttributes, TideError(Code.UNAVAILABLE, "")))
        with broken(client._changes, "repeat"):
            heard.of(client.start(GET))
            assert isinstance(await heard.wait(), ValueError)
        assert await client.start(GET) == NODE


async def test_completed_requests_leave_nothing_for_the_garbage_collector(autojump_clock):
    async with linked() as (meta, client):
        meta.rules.append(always(SetXattr, TideError(Code.NO_ENTRY, "gone")))
        heard = Heard()
        requests = [GET, OPEN, UNLINK, SetXattr(5, b"user.a", b"v", 0)]
        for request in requests:  # the first use of a message type creates its codec
            with suppress(TideError):
                await client.call(request)
        with garbage() as left:
            for _ in range(10):
                for request in requests:
                    heard.of(then(client.start(request), str, str))
                    with suppress(TideError):
                        await then(client.start(request), str, str)
            heard.all.clear()
        assert left(object) == []
