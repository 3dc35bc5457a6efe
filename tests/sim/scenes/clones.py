"""A file and its clone, and the chunk files that they share."""

import os

import trio
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, SetTrash
from tidefs.tests.sim.harness.inside import check_state

SOURCE, CLONE = (b"source",), (b"clone",)
DATA = b"a" * 40 * KIB
SWEPT_S = 40


async def store(user, path, offset, data):
    file = await user.open(path)
    await file.write(offset, data)
    await file.fsync()
    await file.close()


async def cloned(stage, mode="strict", clone=CLONE, prepare=None):
    """A source and its clone, whose snapshot is removed."""
    user = await stage.mount("c0", mode)
    await trio.sleep(10)  # all chunkservers register
    call = user.vfs.core.meta.call
    await call(SetTrash(ROOT, 0))
    await (await user.create(SOURCE, 0o644)).close()
    await store(user, SOURCE, 0, DATA)
    await call(CreateSnapshot(ROOT, b"s"))
    if prepare is not None:
        await prepare(call)
    source = await user.open((b".snapshots", b"s", *SOURCE), os.O_RDONLY)
    target = await user.create(clone, 0o644)
    await target.copy_from(source, 0, 0, DATA)
    await target.fsync()
    await target.close()
    await source.close()
    await call(RemoveSnapshot(ROOT, b"s"))
    return user


def chunk_files(server):
    return [path for path in server.disk.paths() if path.startswith("chunks/")]


async def replica_count(stage):
    await trio.sleep(SWEPT_S)
    check_state(stage.cluster)
    return sum(len(chunk_files(one)) for one in stage.cluster.chunkservers)


async def content(stage, path, host="c9"):
    file = await (await stage.mount(host)).open(path, os.O_RDONLY)
    data = await file.read(0, 2 * len(DATA))
    await file.close()
    return data
