"""An open file whose end another descriptor has written, and nobody has passed to fsync(2)."""

import os

from tidefs.fs.limits import KIB
from tidefs.tests.tiers import full

PATH = (b"file",)
OLD, TAIL = b"o" * 80 * KIB, b"t" * 20 * KIB
APPEND = os.O_WRONLY | os.O_APPEND
MODES = [full("afs"), "coda"]


async def put(user, flags, offset, data):
    file = await user.open(PATH, flags)
    await file.write(offset, data)
    await file.close()


async def appended(user):
    """The end is growth, which its Commit syncs."""
    return await _with_end(user, OLD, APPEND)


async def overwritten(user):
    """The end is committed, but not synced. Modes with sessions never leave such data."""
    return await _with_end(user, OLD + b"-" * len(TAIL), os.O_WRONLY)


async def _with_end(user, synced, flags):
    file = await user.create(PATH, 0o644)
    await file.write(0, synced)
    await file.close()
    file = await user.open(PATH)
    await file.fsync()
    if not flags & os.O_APPEND:  # the first write after a sync becomes durable too
        await put(user, flags, len(OLD), synced[len(OLD) :])
        await user.sync_directory(())
    await put(user, flags, len(OLD), TAIL)
    return file


async def assert_one_copy(stage, file, expected):
    assert await file.read(0, len(expected) + 1) == expected
    assert (await (await stage.mount("c9")).read_all(PATH))[1] == expected
