"""Open requests without a task: files in use stay open, and abandoned opens are released."""

import pytest
import trio
import trio.testing
from tidefs.client.servers.future import Future, then
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import (
    CreateUnnamed,
    Open,
    Release,
    ResumeSession,
)
from tidefs.tests.client.fake_servers import (
    CUT,
    once,
    until,
)
from tidefs.tests.client.holding import CONTENT, NODE, OPEN, UNNAMED, Heard, linked
from tidefs.tests.client.servers.scripted_metaservers import CREATE, ENTRY, UNLINK

OPENINGS = pytest.mark.parametrize(
    "request_", [OPEN, CREATE, UNNAMED], ids=["open", "create", "unnamed"]
)


def answered(meta):
    for incoming in meta.held:
        kind = type(incoming.request)
        incoming.reply({Open: CONTENT, type(CREATE): ENTRY, CreateUnnamed: NODE}[kind])
    meta.held.clear()


async def crossed_by_release(meta, client, request):
    """Start an open whose reply arrives after a release of the same inode."""
    client.opened(5)
    client.released(5)
    meta.holds = (type(request), Open)
    coming = client.start(request)
    assert type(coming) is Future
    await until(lambda: meta.held and meta.of(Release))
    answered(meta)
    return coming


@OPENINGS
async def test_an_open_that_races_with_a_release_is_repeated(autojump_clock, request_):
    async with linked() as (meta, client):
        heard = Heard()
        coming = heard.of(await crossed_by_release(meta, client, request_))
        await until(lambda: meta.held)
        assert heard.all == []
        assert meta.held[0].request == OPEN
        then(coming, lambda reply: client.opened(5) or reply)
        meta.held.pop().reply(CONTENT)
        await heard.wait()
        await trio.sleep(5)
        assert len(meta.of(Release)) == 1
        meta.holds = ()
        for _ in range(meta.slots):
            assert type(client.start(UNLINK)) is Future


@pytest.mark.parametrize("request_", [OPEN, CREATE], ids=["open", "create"])
async def test_what_was_opened_stays_open(autojump_clock, request_):
    async with linked() as (meta, client):
        await then(client.start(request_), lambda _: client.opened(5))
        await trio.sleep(5)
        assert meta.of(Release) == []
        meta.cut()
        await until(lambda: meta.of(ResumeSession))
        assert meta.of(ResumeSession)[-1].open_inodes == [5]


@OPENINGS
async def test_no_open_stays_in_flight_forever(autojump_clock, request_):
    """While an open is in flight, the client records all releases."""
    async with linked() as (meta, client):
        await client.start(request_)
        coming = await crossed_by_release(meta, client, request_)
        await until(lambda: meta.held)
        answered(meta)
        await coming
        meta.holds = ()
        meta.rules.append(once(type(request_), TideError(Code.UNAVAILABLE, "")))
        await client.start(request_)
        meta.rules.append(once(type(request_), TideError(Code.NO_SPACE, "")))
        with pytest.raises(TideError):
            await client.start(request_)
        assert client._opens._opening == 0


async def test_a_create_whose_first_reply_was_lost_is_recorded_as_open(autojump_clock):
    async with linked() as (meta, client):
        meta.rules.append(once(type(CREATE), CUT))
        assert await client.start(CREATE) == ENTRY
        assert meta.requests[-1] == OPEN


async def released(meta):
    """Assert that the last open or release request released the inode, and no other inode."""
    await until(lambda: meta.of(Release))
    assert meta.of(Release)[-1] == Release([5])
    order = [r for r in meta.requests if isinstance(r, Open | Release | CreateUnnamed)
             or type(r) is type(CREATE)]  # fmt: skip
    assert isinstance(order[-1], Release)


@OPENINGS
async def test_an_abandoned_open_is_released(autojump_clock, request_):
    async with linked() as (meta, client):
        meta.holds = (type(request_),)
        coming = client.start(request_)
        await until(lambda: meta.held)
        coming.cancel()
        answered(meta)
        await released(meta)


@OPENINGS
@pytest.mark.parametrize("is_late", [False, True], ids=["before", "after"])
async def test_an_open_abandoned_around_its_retry_is_released(autojump_clock, request_, is_late):
    async with linked() as (meta, client):
        meta.holds = (type(request_),)
        coming = client.start(request_)
        await until(lambda: meta.held)
        if not is_late:
            coming.cancel()
        meta.held.pop().fail(TideError(Code.UNAVAILABLE, ""))
        if is_late:
            await until(lambda: meta.held)
            coming.cancel()
        if is_late or request_ is not OPEN:
            await until(lambda: meta.held)
            answered(meta)
            meta.holds = ()
        await released(meta)


@OPENINGS
async def test_an_open_abandoned_while_it_is_repeated_is_released(autojump_clock, request_):
    async with linked() as (meta, client):
        coming = await crossed_by_release(meta, client, request_)
        await until(lambda: meta.held)
        assert meta.held[-1].request == OPEN
        coming.cancel()
        answered(meta)
        await until(lambda: len(meta.of(Release)) == 2)
        await released(meta)


@OPENINGS
async def test_what_a_cancelled_task_opened_is_closed(autojump_clock, request_):
    async with linked() as (meta, client):
        meta.holds = (type(request_),)
        async with trio.open_nursery() as callers:
            callers.start_soon(client.call, request_)
            await until(lambda: meta.held)
            callers.cancel_scope.cancel()
        await until(lambda: request_ is OPEN or len(meta.held) == 2)
        answered(meta)
        await released(meta)


@pytest.mark.parametrize("is_first", [True, False])
async def test_a_concurrent_open_keeps_the_file_open(autojump_clock, is_first):
    async with linked() as (meta, client):
        meta.holds = (Open,)
        coming = client.start(OPEN)
        heard = Heard()
        heard.of(then(client.start(OPEN), lambda _: client.opened(5)))
        await until(lambda: len(meta.held) == 2)
        coming.cancel()
        if not is_first:
            meta.held.reverse()
        answered(meta)
        await heard.wait()
        await trio.sleep(5)
        assert meta.of(Release) == []


async def test_an_open_abandoned_while_it_is_repeated_leaves_nothing_pending(autojump_clock):
    async with linked() as (meta, client):
        coming = await crossed_by_release(meta, client, CREATE)
        await until(lambda: any(isinstance(i.request, Open) for i in meta.held))
        coming.cancel()
        await client.settled()
        await until(lambda: len(meta.of(Release)) == 2)
