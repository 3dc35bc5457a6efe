"""A logger whose synced appends open a tail, and the checks of its log."""

import logging
import os

import pytest
import trio
from tidefs.fs.limits import KIB
from tidefs.metaserver.state.check.invariants import findings

from .outage_scenes import APPEND
from .scene_steps import tables

LOG, OTHER = (b"log",), (b"other",)
HEAD = b"h" * 20 * KIB
FLAGS = pytest.mark.parametrize("flags", [APPEND, os.O_WRONLY], ids=["O_APPEND", "pwrite"])


def losses(caplog):
    said = (one.getMessage() for one in caplog.records if one.levelno > logging.INFO)
    return [one for one in said if "applied locally" in one or "last writes" in one]


class Logger:
    """A program on c0. ``data`` is what it has written."""

    def __init__(self, stage, user, file):
        self.stage, self.user, self.file, self.data = stage, user, file, HEAD

    async def write(self, length=0):
        record = (b"record at %d\n" % len(self.data)).ljust(length, b".")
        await self.file.write(len(self.data), record)
        self.data += record

    async def sync(self, count=1):
        for _ in range(count):
            await self.write()
            await self.file.fsync()

    async def get_ahead(self):
        """Sync a size that the metaservers do not have."""
        await self.sync(4)
        assert self.logged_size < len(self.data)

    @property
    def logged_size(self):
        return tables(self.stage).inodes.require(self.file.inode).size


async def mounted(stage):
    user = await stage.mount("c0")
    await trio.sleep(5)  # all chunkservers register
    for name in (b"1", b"2", b"3"):  # the mount begins a write-back log
        await user.mkdir((name,), 0o755)
    return user


async def open_log(stage, user, flags=APPEND, path=LOG):
    file = await user.create(path, 0o644)
    await file.write(0, HEAD)
    await file.fsync()
    await file.close()
    return Logger(stage, user, await user.open(path, flags))


async def ahead(stage, flags=APPEND):
    logger = await open_log(stage, await mounted(stage), flags)
    await logger.get_ahead()
    return logger


def assert_consistent(stage):
    assert not list(findings(tables(stage)))
