"""The write floor: chunks that were granted at an old version cannot be written any more.

When a snapshot is made, clients may still write to its chunks, at the versions that they were
granted. So the leader first names a version to all chunkservers, and from then on only grants above
it count. The floor is stored on disk. A client can name any version, so the capabilities to write
end at the same time (``capabilities.py``).

A chunkserver that the leader does not reach may not have heard of it. So it takes no write at all
when it has not heard from the leader for the lease of a session, and the leader waits for so long.
"""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from ..fs.errors import Code, TideError
from ..fs.limits import SESSION_LEASE_MS
from .disks.server_files import FLOOR, ServerFiles

log = logging.getLogger(__name__)


class WriteFloor:
    """That of one chunkserver."""

    def __init__(self, files: ServerFiles, version: int | None = None) -> None:
        """``version`` None: no leader has registered this chunkserver yet."""
        self._files = files
        self._version = version
        self._heard_s = float("-inf")
        self._commits: set[trio.Event] = set()

    @property
    def version(self) -> int | None:
        """The newest version that cannot be written."""
        return self._version

    def heard(self) -> None:
        """The leader has answered."""
        self._heard_s = trio.current_time()

    async def set(self, version: int) -> None:
        """Take no more writes at this version or an older one. It is on stable storage when this
        returns, and no clone that the former floor allowed is still to replace a chunk."""
        if self._version is None or version > self._version:
            await self._files.write(FLOOR, b"%d\n" % version)
            self._version = max(version, self._version or 0)
        for commit in list(self._commits):
            await commit.wait()

    @asynccontextmanager
    async def held(self, handle: int, version: int, since: int | None) -> AsyncIterator[None]:
        """For the last step of a change that takes time: ``set`` waits for it. ``since``: the floor
        at which the change was admitted. TideError as for ``check``, also if the floor has risen,
        because the client chooses ``version``."""
        self.check(handle, version)
        if since != self._version:
            raise in_snapshot(handle, version)
        commit = trio.Event()
        self._commits.add(commit)
        try:
            yield
        finally:
            self._commits.remove(commit)
            commit.set()

    def check(self, handle: int, version: int) -> None:
        """TideError: a chunk cannot be written at this version."""
        if self._version is None:
            return
        if version <= self._version:
            raise in_snapshot(handle, version)
        if trio.current_time() - self._heard_s > SESSION_LEASE_MS / 1000:
            raise TideError(
                Code.UNAVAILABLE, "this chunkserver has not heard from the leader for too long"
            )


def in_snapshot(handle: int, version: int) -> TideError:
    """The error for a write under a grant from before a snapshot."""
    return TideError(
        Code.STALE_VERSION,
        f"chunk {handle:016x} may be in a snapshot: a write at version {version:x} needs a new"
        " layout",
    )


async def load_write_floor(files: ServerFiles) -> WriteFloor:
    """The floor that was stored last. CORRUPT: it cannot be read."""
    return WriteFloor(files, await files.read_highest(FLOOR))
