"""Reads the record of a conflict, and the data that it has quarantined."""

from tidefs.client.coda.resolution.inspection import Inspector, Locator
from tidefs.fs.ids import ROOT


async def inspected(laptop):
    (conflict,) = laptop.conflicts()
    inspector = Inspector(laptop.servers, Locator(laptop.servers, laptop.local.tree, ROOT), str)
    return await inspector.state(conflict, await inspector.versions(conflict), None, "")


def kept(laptop, conflict):
    """Return the conflict's quarantined data from the cache directory."""
    assert not conflict.ours.startswith("/")
    file = laptop.disk.open(conflict.ours)
    try:
        return file.read_nowait(0, 1 << 20)
    finally:
        file.close()
