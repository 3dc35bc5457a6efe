"""An open file whose end is committed, but not synced."""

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
    """An open file whose end is committed, but not synced."""
    file = await user.create(PATH, 0o644)
    await file.write(0, OLD)
    await file.close()
    file = await user.open(PATH)
    await file.fsync()
    await put(user, APPEND, len(OLD), TAIL)
    return file


async def assert_one_copy(stage, file, expected):
    assert await file.read(0, len(expected) + 1) == expected
    assert (await (await stage.mount("c9")).read_all(PATH))[1] == expected
