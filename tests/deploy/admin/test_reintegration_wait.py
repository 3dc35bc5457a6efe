"""A command waits for the offline log: real control handlers and reintegration, virtual time."""

from itertools import count
from types import SimpleNamespace

import pytest
import trio
from tidefs.client.client import Disconnection
from tidefs.client.coda.disconnected.connectivity import AGEING_MS, Order
from tidefs.client.coda.disconnected.overview import Overview
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.disconnected.volumes import put_volume_roots
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.client.mount.control import Control
from tidefs.client.mount.flush import send_before_exit
from tidefs.deploy.admin.offline.reintegration import send_all, send_for_snapshot, send_unpaused
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.tests.client.conftest import TrioClock
from tidefs.tests.client.reintegration.conftest import laptops, set_quota


class Mount:
    """The control handlers of a laptop, called directly instead of through the socket."""

    point = "/mnt"

    def __init__(self, laptop):
        pauses = laptop.reintegration.pauses
        overview = Overview(
            laptop.local,
            laptop.servers,
            TrioClock(),
            str,
            lambda: laptop.reintegration.failure,
            lambda: (pauses.causes.description, pauses.only_paused),
        )
        parts = laptop.local, laptop.servers, laptop.containers, laptop.reintegration
        self.parts = Disconnection(
            *parts, hoard=None, overview=overview, guarded=None, sessions=None
        )
        client = SimpleNamespace(disconnection=self.parts, meta=SimpleNamespace(relay=None))
        self._control = Control(SimpleNamespace(own=client, disconnectable=client))

    async def call(self, request):
        replies = []
        later = self._control.handle(SimpleNamespace(request=request, reply=replies.append))
        if later is not None:
            await later
        return replies[0]


async def test_a_weak_link_sends_at_once_and_delays_later_changes_again(autojump_clock):
    async with laptops("anna") as (anna,):
        mount = Mount(anna)
        await anna.tree()
        mount.parts.order(Order.WEAK)
        await anna.put("/first", b"1")
        with trio.fail_after(AGEING_MS / 2_000):
            status = await send_all(mount)
        assert (status.state, status.changes) == (State.WEAK.value, 0)
        await trio.sleep(2)
        await anna.put("/second", b"2")
        await trio.sleep(AGEING_MS / 2_000)
        assert len(anna.local.log) == 2


@pytest.mark.parametrize("by_rename", [False, True])
async def test_the_wait_ends_beside_a_busy_writer(autojump_clock, monkeypatch, by_rename):
    """A save by rename removes the previous save from the log, without sending it."""
    send, numbers = Sender.send, count(1)

    async def save():
        await anna.put("/new" if by_rename else "/file", b"%d" % next(numbers))
        if by_rename:
            await anna.move("/new", "/file")

    async def send_between_saves(*arguments):
        await save()
        await trio.sleep(2)
        is_busy = await send(*arguments)
        await save()
        return is_busy

    async with laptops("anna", "bert") as (anna, bert):
        mount = Mount(anna)
        await anna.put("/file", b"0")
        await anna.leave()
        mount.parts.order(Order.WEAK)
        await save()
        monkeypatch.setattr(Sender, "send", send_between_saves)
        with trio.fail_after(AGEING_MS / 2_000):
            status = await send_unpaused(mount)
        assert status.changes == status.later_changes > 0
        assert not anna.servers.connectivity.is_flushing
        assert int((await bert.tree())["/file"]) >= 1


@pytest.mark.parametrize("hindrance", [None, "offline", "quota", "failure", "signal"])
async def test_an_unmount_waits_only_for_changes_that_can_be_sent(
    autojump_clock, monkeypatch, hindrance
):
    async def fail(*_):
        raise TideError(Code.UNAVAILABLE, "no chunkserver is up")

    async with laptops("anna") as (anna,):
        parts = Mount(anna).parts
        await anna.tree()
        parts.order(Order.DISCONNECT if hindrance == "offline" else Order.WEAK)
        await anna.put("/file", b"12345")
        if hindrance == "quota":
            set_quota(anna, bytes_max=1)
        elif hindrance == "failure":
            monkeypatch.setattr(Sender, "send", fail)
        with trio.fail_after(AGEING_MS / 2_000):
            await send_before_exit(parts, lambda: hindrance == "signal", lambda status: None)
        assert bool(anna.local.log) == bool(hindrance)


async def test_the_wait_ends_with_the_reason_when_sending_fails(autojump_clock, monkeypatch):
    async def fail(*_):
        raise TideError(Code.UNAVAILABLE, "no chunkserver is up")

    async with laptops("anna") as (anna,):
        mount, said = Mount(anna), []
        await anna.leave()
        await anna.put("/file", b"12345")
        mount.parts.order(Order.NONE)
        with monkeypatch.context() as patch:
            patch.setattr(Sender, "send", fail)
            with pytest.raises(Failure, match="no chunkserver is up") as failure:
                await send_all(mount, said.append)
        assert failure.value.exit_code == Exit.UNREACHABLE
        assert "2 of 2 changes to send, 5 B of 5 B; waiting: " in said[-1]
        assert (await send_all(mount)).obstacle == ""


@pytest.mark.parametrize("order", [Order.DISCONNECT, Order.WEAK])
async def test_a_connection_setting_survives_a_kill(autojump_clock, order):
    async with laptops("anna") as (anna,):
        await anna.tree()
        Mount(anna).parts.order(order)
        await anna.put("/file", b"1")
        anna.kill()
        await anna.start()
        await trio.sleep(AGEING_MS / 2_000)
        assert (anna.servers.state.value, len(anna.local.log)) == (order.value, 2)


@pytest.mark.parametrize("order", [Order.NONE, Order.WEAK])
async def test_the_wait_ends_at_a_pause_and_an_order_retries_at_once(autojump_clock, order):
    async with laptops("anna") as (anna,):
        mount = Mount(anna)
        await anna.leave()
        await anna.put("/file", b"12345")
        set_quota(anna, bytes_max=1)
        mount.parts.order(order)
        with trio.fail_after(5), pytest.raises(Failure, match=r"/file.*raise the quota") as failure:
            await send_all(mount)
        assert failure.value.exit_code == Exit.PARTIAL
        await trio.sleep(100)  # the attempts become rare
        set_quota(anna)
        mount.parts.order(order)
        with trio.fail_after(1):
            assert (await send_all(mount)).paused == ""


@pytest.mark.parametrize("order", [Order.NONE, Order.WEAK])
@pytest.mark.parametrize("saves_in_full_volume", [False, True])
async def test_the_wait_ends_at_a_pause_beside_a_busy_writer(
    autojump_clock, monkeypatch, order, saves_in_full_volume
):
    """Each save in the full volume takes the place of a change from before the command."""
    send, numbers = Sender.send, count(1)

    async def write():
        await anna.put("/free/log", b"%d" % next(numbers))
        if saves_in_full_volume:
            await anna.put("/full/new", b"too large")
            await anna.move("/full/new", "/full/file")

    async def send_between_writes(*arguments):
        is_busy = await send(*arguments)
        await write()
        await trio.sleep(1)
        return is_busy

    async with laptops("anna", "bert") as (anna, bert):
        mount = Mount(anna)
        full, free = (
            anna.cluster.apply(CreateVolume(one, ROOT, one.encode(), 0o755, 0, 0, Settings())).root
            for one in ("full", "free")
        )
        put_volume_roots(anna.local.tree, [full, free])
        await anna.leave()
        set_quota(anna, full, bytes_max=1)
        await anna.put("/full/file", b"too large")
        await anna.put("/free/earlier", b"1")
        monkeypatch.setattr(Sender, "send", send_between_writes)
        mount.parts.order(order)
        with trio.fail_after(AGEING_MS / 1_000):
            status = await send_unpaused(mount)
        assert status.only_paused
        assert not anna.servers.connectivity.is_flushing
        assert await bert.get("/free/earlier") == b"1"


async def test_a_pause_prevents_only_snapshots_that_would_lack_changes(autojump_clock):
    async with laptops("anna") as (anna,):
        mount = Mount(anna)
        for path in ("/a", "/a/deep", "/b"):
            await anna.mkdir(path)
        a, b = [(await anna.look(path)).inode for path in ("/a", "/b")]
        await anna.leave()
        await anna.put("/a/deep/file", b"12345")
        set_quota(anna, bytes_max=1)
        await anna.come_back_paused()
        await send_for_snapshot(mount, b)
        with pytest.raises(Failure, match="would lack 2 changes"):
            await send_for_snapshot(mount, a)
        set_quota(anna)
        await send_for_snapshot(mount, a)
        assert not anna.local.log
