"""An offline change gives readers to a tree that has more inodes than a transaction can guard."""

from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.planner import views
from tidefs.client.coda.reintegration import sender, watch
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.messages.leases import Claim

from ..harness.stage import play

PRIVATE = (b"private",)
FILES = [(*PRIVATE, b"%d" % number) for number in range(5)]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(views, "GUARDED_MAX", 2)
    monkeypatch.setattr(watch, "LEASE_BATCH_MAX", 2)


async def write(user, path):
    file = await user.open(path)
    await file.write(0, b"secret")
    await file.fsync()
    await file.close()


def opened_offline(monkeypatch, before_leases=None, after_leases=None):
    """Reintegrate a chmod of PRIVATE. The two functions run at each attempt, with the stage and the
    office. Return the remote mode, and the details of the conflicts."""
    result = []

    async def scene(stage):
        @asynccontextmanager
        async def watching(meta, plan):
            if plan.watched and before_leases:
                await before_leases(stage, office)
            async with watch.watching(meta, plan):
                if plan.watched and after_leases:
                    await after_leases(stage, office)
                yield

        monkeypatch.setattr(sender, "watching", watching)
        office, laptop = await stage.mount("office"), await stage.mount("laptop", "coda")
        parts = stage.cluster.mounts["laptop"].disconnection
        await office.mkdir(PRIVATE, 0o700)
        for path in FILES:
            await (await office.create(path, 0o644)).close()
        await laptop.entries(PRIVATE)
        parts.order(Order.DISCONNECT)
        await laptop.change(PRIVATE, NewAttributes(mode=0o755))
        parts.order(Order.NONE)
        while parts.servers.state is not State.CONNECTED:
            await parts.servers.changed.wait()
        result.append((await office.look(PRIVATE)).mode)
        result.extend(one.detail for _, one in parts.local.conflicts.all())

    play(scene)
    return result


def test_a_tree_that_others_only_read_is_opened(monkeypatch):
    async def read(stage, office):
        await office.read_all(FILES[0])

    assert opened_offline(monkeypatch, after_leases=read) == [0o755]


@pytest.mark.parametrize("when", ["before_leases", "after_leases"])
@pytest.mark.parametrize("path", [FILES[0], FILES[-1]], ids=["first", "last"])
def test_a_late_write_keeps_the_tree_private(monkeypatch, when, path):
    mode, detail = opened_offline(monkeypatch, **{when: lambda stage, office: write(office, path)})
    assert (mode, "remote contents or permissions differ" in detail) == (0o700, True)


def test_a_write_that_needs_no_recall_after_a_failover_keeps_the_tree_private(monkeypatch):
    async def fail_over(stage, office):
        stage.restart(stage.leader())
        await trio.sleep(1)
        await write(office, FILES[0])

    assert opened_offline(monkeypatch, after_leases=fail_over)[0] == 0o700


def test_a_tree_that_cannot_be_verified_stays_private(monkeypatch):
    async def take_a_lease(stage, office):
        """Another client acquires a write lease, and changes nothing."""
        await office.vfs.core.meta.call(Claim((await office.look(FILES[0])).inode))

    mode, detail = opened_offline(monkeypatch, after_leases=take_a_lease)
    assert (mode, views.UNVERIFIED in detail) == (0o700, True)
