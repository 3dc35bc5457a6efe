"""Calls on names that several mounts use."""

import os

import pytest
from tidefs.fs.errors import Code, TideError

MODES = ["strict", "afs", "nfs", "uncached"]


async def create(user, path, data=b"data"):
    file = await user.create(path, 0o644)
    await file.write(0, data)
    await file.fsync()
    await file.close()


async def exists(user, path):
    try:
        await user.look(path)
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        return False
    return True


def fails_with(number):
    return pytest.raises(OSError, match=os.strerror(number))
