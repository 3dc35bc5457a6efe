"""The states that other clients can see during reintegration, and when changes are sent."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import AGEING_MS, Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.reintegration import sender
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import Change, CloseSession, SetAttributes
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.tests.client.conftest import FakeCluster, FakeMeta
from tidefs.tests.client.reintegration.conftest import laptops

SECRET = b"secret"


class Guarded(FakeCluster):
    """After each log entry, records the permissions of the file if it contains the secret."""

    def __init__(self):
        super().__init__()
        self.seen = []

    def apply(self, request, payload=b"", session=0):
        reply = super().apply(request, payload, session)
        try:
            there = self.state.lookup(1, b"f").attributes
        except TideError:
            return reply
        if self.content(there.inode) == SECRET:
            self.seen.append((there.mode & 0o077, there.uid))
        return reply


async def chmod(user):
    await user.change((b"f",), NewAttributes(mode=0o600))


async def chmod_and_label(user):
    """A batch cannot contain extended attributes."""
    await user.set_xattr((b"f",), b"user.label", b"x", 0)
    await user.change((b"f",), NewAttributes(mode=0o640))
    await user.change((b"f",), NewAttributes(mode=0o600))


async def chown(user):
    await user.set_xattr((b"f",), b"user.label", b"x", 0)
    await user.change((b"f",), NewAttributes(uid=7, mode=0o600))


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("close", [chmod, chmod_and_label, chown])
async def test_new_data_is_never_visible_under_the_old_permissions(
    autojump_clock, close, is_new, monkeypatch
):
    monkeypatch.setattr(sender, "CHANGES_MAX", 2)
    cluster = Guarded()
    async with laptops("anna", cluster=cluster) as (anna,):
        if not is_new:
            await anna.put("/f", b"public")
            await anna.user.change((b"f",), NewAttributes(mode=0o666))
        await anna.leave()
        await anna.put("/f", b"public")
        await close(anna.user)
        await anna.put("/f", SECRET)
        await anna.come_back()
        assert cluster.seen
        assert {mode for mode, _ in cluster.seen} == {0}
        there = cluster.state.lookup(1, b"f").attributes
        assert there.mode & 0o777 == 0o600
        assert there.uid == (7 if close is chown else 1000)
        assert not anna.conflicts()


async def test_a_file_whose_permissions_were_restricted_locally_can_still_be_written(
    autojump_clock, monkeypatch
):
    """The reply is lost; the restriction must not be attributed to another client."""
    exchange, lost = FakeMeta.exchange, []

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, SetAttributes | Reintegrate) and not lost:
            lost.append(request)
            raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    async with laptops("anna", cluster=FakeCluster()) as (anna,):
        await anna.put("/f", b"public")
        await anna.leave()
        await anna.put("/f", SECRET)
        await chmod_and_label(anna.user)
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert lost
        assert not anna.conflicts()
        assert await anna.get("/f") == SECRET
        assert (await anna.look("/f")).mode == 0o600


@pytest.mark.parametrize("more", [False, True])
async def test_a_file_that_is_written_anew_is_never_missing(autojump_clock, monkeypatch, more):
    """An editor renames the old file, and writes a new one."""
    monkeypatch.setattr(sender, "CHANGES_MAX", 3)
    cluster = FakeCluster()
    async with laptops("anna", cluster=cluster) as (anna,):
        for name in "abf":
            await anna.put(f"/{name}", b"old")
        await anna.leave()
        await anna.user.change((b"a",), NewAttributes(mode=0o600))
        if more:
            await anna.user.change((b"b",), NewAttributes(mode=0o600))
        await anna.user.rename((b"f",), (b"f~",), 0)
        await anna.put("/f", b"new")
        apply, seen = cluster.apply, []

        def watched(*arguments):
            reply = apply(*arguments)
            names = {
                entry.name: entry.attributes for entry in cluster.state.listing(1, 0, 9).entries
            }
            seen.append(cluster.content(names[b"f"].inode) if b"f" in names else None)
            return reply

        cluster.apply = watched
        await anna.come_back()
        assert set(seen) == {b"old", b"new"}


async def test_on_a_weak_connection_changes_are_sent_after_ageing(autojump_clock):
    async with laptops("anna") as (anna,):
        await anna.leave()
        anna.servers.connectivity.order = Order.WEAK
        with trio.fail_after(60):
            while anna.servers.state is not State.WEAK:
                await anna.servers.changed.wait()
        await anna.put("/first", b"1")
        await trio.sleep(AGEING_MS / 2_000)
        await anna.put("/second", b"2")
        await anna.put("/first", b"one")
        assert len(anna.local.log) == 4
        await trio.sleep(AGEING_MS / 2_000 + 2)
        assert [one.name for one in anna.cluster.state.listing(1, 0, 9).entries] == [b"first"]
        assert len(anna.local.log) == 2
        assert await anna.get("/first") == b"one"
        await trio.sleep(AGEING_MS / 1_000)
        assert not anna.local.log
        assert anna.servers.state is State.WEAK
        before = len(anna.cluster.calls)
        await trio.sleep(AGEING_MS / 1_000)
        assert len(anna.cluster.calls) == before, "there is nothing to do"


async def test_data_over_the_quota_replaces_nothing(autojump_clock):
    cluster = FakeCluster()
    async with laptops("anna", cluster=cluster) as (anna,):
        await anna.put("/f", b"old")
        cluster.apply(SetVolume(ROOT, Settings(bytes_max=1_000)))
        await anna.leave()
        await anna.put("/f.new", bytes(5_000))
        await anna.user.rename((b"f.new",), (b"f",), 0)
        with trio.move_on_after(10):
            await anna.come_back()
        assert cluster.content(cluster.state.lookup(ROOT, b"f").attributes.inode) == b"old"
        assert "quota" in anna.reintegration.pauses.causes.description


async def test_a_batch_refused_as_a_whole_is_sent_change_by_change(autojump_clock):
    cluster = FakeCluster()
    async with laptops("anna", cluster=cluster) as (anna,):
        await anna.leave()
        await anna.put("/a", b"1")
        await anna.put("/b", b"2")
        cluster.weather.call_failures[Reintegrate] = [TideError(Code.TOO_LARGE, "a batch")]
        await anna.come_back()
        assert await anna.tree() == {"/a": b"1", "/b": b"2"}


async def test_what_was_in_flight_when_the_mount_died_does_not_arrive_later(
    autojump_clock, two, monkeypatch
):
    """The session of those requests is closed before any change is sent."""
    requests, exchange = [], FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        requests.append(request)
        return await exchange(self, request, payload, session=session)

    async with two() as (anna, _):
        session = anna.remote.session
        await anna.leave()
        await anna.put("/f", b"anna")
        anna.kill()
        await anna.start()
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        ended = requests.index(CloseSession(session))
        changes = [at for at, one in enumerate(requests) if isinstance(one, Change | Reintegrate)]
        assert changes
        assert ended < changes[0]
