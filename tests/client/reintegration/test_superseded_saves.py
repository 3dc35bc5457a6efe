"""A save whose data a later change has dropped never shows as an empty file on the servers."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration import sender
from tidefs.client.coda.reintegration.channel import Channel
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import Settings, SetVolume

from .interference import LARGE


def sizes_of_file(cluster, monkeypatch):
    """Record the size of /file on the servers after each operation."""
    sizes, apply = set(), cluster.apply

    def apply_and_look(*arguments, **more):
        reply = apply(*arguments, **more)
        if inode := cluster.state.tables.names.resolve(ROOT, b"file"):
            sizes.add(cluster.state.tables.inodes.get(inode).size)
        return reply

    monkeypatch.setattr(cluster, "apply", apply_and_look)
    return sizes


async def save(laptop, data):
    await laptop.put("/file.new", data)
    await laptop.move("/file.new", "/file")


@pytest.mark.parametrize("at_once", [1, 256])
@pytest.mark.parametrize("has_quota", [False, True])
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("later", ["save", "remove", "save remove"])
async def test_a_save_is_superseded_while_it_is_being_sent(
    autojump_clock, two, monkeypatch, at_once, has_quota, is_killed, later
):
    monkeypatch.setattr(sender, "CHANGES_MAX", at_once)
    unchanged, is_sending, may_send = Channel.send, trio.Event(), trio.Event()

    async def delayed(*arguments):
        is_sending.set()
        await may_send.wait()
        return await unchanged(*arguments)

    async with two() as (anna, bert):
        await anna.put("/file", b"old")
        if has_quota:
            anna.cluster.apply(SetVolume(1, Settings(bytes_max=1 << 30)))
        await anna.leave()
        await save(anna, LARGE)
        sizes = sizes_of_file(anna.cluster, monkeypatch)
        monkeypatch.setattr(Channel, "send", delayed)
        anna.servers.connectivity.order = Order.NONE
        await is_sending.wait()
        if "save" in later:
            await save(anna, b"newest")
        if "remove" in later:
            await anna.remove("/file")
        if is_killed:
            anna.kill()
            await anna.start()
        may_send.set()
        await anna.come_back()
        expected = {} if "remove" in later else {"/file": b"newest"}
        assert await anna.tree() == await bert.tree() == expected
        assert not anna.conflicts()
        assert sizes <= {len(b"old"), len(LARGE), len(b"newest")}
