"""A synced file, its replicas, and its contents on a new mount."""

import trio
from tidefs.fs.limits import KIB

PATH = (b"file",)
SIZE = 64 * KIB
OLD, NEW = b"a" * SIZE, b"b" * SIZE


async def synced_file(stage, mode, data=OLD):
    user = await stage.mount("c0", mode)
    await trio.sleep(10)  # all chunkservers register
    file = await user.create(PATH, 0o644)
    await file.write(0, data)
    await file.fsync()
    return user, file


async def read_on_new_mount(stage):
    return (await (await stage.mount("c9")).read_all(PATH))[1]


async def store(file, offset, data):
    await file.write(offset, data)
    await file.fsync()
