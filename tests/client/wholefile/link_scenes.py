"""Mounts on a link that can fail: one that writes back, and one that hoards."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio
from tidefs.client.coda.hoard.hoard import open_hoard
from tidefs.fs.errors import TideError
from tidefs.fs.limits import HOARD_WALK_MS, OFFLINE_PREFETCH_DELAY_MS, WRITE_LEASE_BACKOFF_MS
from tidefs.tests.client.disconnected.cut_link import ROOT, on_a_link
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

SOON = 3 * OFFLINE_PREFETCH_DELAY_MS / 1000


@asynccontextmanager
async def writing_back(cluster, **options):
    """Yield a mount that holds a write lease on its directory, and so uses the write-back log."""
    async with on_a_link(cluster, **options) as mount:
        await mount.write_file(ROOT, b"old", b"old")
        await mount.write_file(ROOT, b"gone", b"gone")
        await has_alone(mount)
        yield mount


async def has_alone(mount):
    log = mount.vfs.core.write_back
    for number in range(20):
        with suppress(TideError):
            await mount.lookup(ROOT, b"try%d" % number)
        await mount.write_file(ROOT, b"try%d" % number, b"")
        await mount.unlink(ROOT, b"try%d" % number)
        if log.is_any:
            await mount.vfs.core.pages.fetch_names(ROOT)
            await trio.sleep(WRITE_LEASE_BACKOFF_MS / 1000)
            for name in (b"old", b"moved"):  # acquires write leases on the entries too
                with suppress(TideError):
                    await mount.rename(ROOT, name, ROOT, b"other", 0)
                    await trio.sleep(1)
                    await mount.rename(ROOT, b"other", ROOT, name, 0)
            await trio.sleep(1)
            await log.flush()
            return
        await trio.sleep(0.2)
    raise AssertionError("it never has the directory alone")


@asynccontextmanager
async def hoarding(cluster, **options):
    """A mount on a link, with its hoard, and another mount."""
    async with (
        on_a_link(cluster, **options) as mount,
        on_a_link(cluster) as other,
        trio.open_nursery() as nursery,
    ):
        parts = mount.local, mount.servers, mount.containers, mount.vfs
        mount.hoard = open_hoard(*parts, nursery)
        mount.parts = mount.parts._replace(
            cut_off=mount.hoard.cut_off, changed_elsewhere=mount.hoard.changed_elsewhere
        )
        if mount.servers.emulates:
            mount.hoard.cut_off(is_disconnected=not options.get("linked", True))
        with trio.fail_after(5 * HOARD_WALK_MS / 1000):
            yield mount, other
        nursery.cancel_scope.cancel()


async def refused(coming):
    with pytest.raises(TideError) as caught:
        await coming
    return caught.value.code


def new_disk(**options):
    return CrashDisk(SimulatedRandomness("the laptop's disk"), **options)
