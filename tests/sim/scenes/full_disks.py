"""Scenes in which the disks of chunkservers are full."""

import os

import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import GIB, KIB, MIB

from ..harness.stage import Stage

PATH, BALLAST = (b"file",), (b"ballast",)
OLD, NEW = b"a" * 64 * KIB, b"b" * 64 * KIB
PARKED_S = 8


def fill(server):
    server.disk.capacity_bytes -= server.disk.space().free_bytes


async def accept_on_full_disks(stage: Stage, mode="strict", kind="extend"):
    """Return a mount that has written and closed a file with OLD + NEW."""
    user = await stage.mount("c0", mode)
    await trio.sleep(5)  # all chunkservers register
    is_new = kind in ("create", "touch", "save")
    for path, data in ((BALLAST, b"x" * MIB), ((b"1",), b""), ((b"2",) if is_new else PATH, OLD)):
        file = await user.create(path, 0o644)
        await file.write(0, data)
        await file.fsync()
        await file.close()
        await trio.sleep(1.5)
    await user.entries(())
    for server in stage.cluster.chunkservers:
        fill(server)
    await trio.sleep(1)  # a chunkserver caches its free space
    if is_new:
        file = await user.create((b"new",) if kind == "save" else PATH, 0o644)
        await file.write(0, OLD[:100])
        await file.write(100, OLD[100:])
    else:
        file = await user.open(PATH, os.O_WRONLY | os.O_APPEND * (kind == "append"))
    await file.write(len(OLD), NEW)
    await file.close()
    if kind == "touch":
        await user.change(PATH, NewAttributes(mtime_ns=7))
    if kind == "save":
        await user.rename((b"new",), PATH, 0)
    await trio.sleep(PARKED_S)
    assert user.vfs.unwritten_bytes >= len(NEW)
    return user


def add_space(stage: Stage) -> None:
    for server in stage.cluster.chunkservers:
        server.disk.capacity_bytes += 2 * GIB
