"""The write floor: a chunk version at or below which all writes are refused.

When a snapshot is created, clients may still hold write grants for its chunks. The leader therefore
first sends a floor to all chunkservers, after which only grants above the floor are valid. The
floor is stored on disk. A client can claim any version, so write capabilities are revoked at the
same time (``capabilities.py``).

A chunkserver that the leader cannot reach may have missed a new floor. It therefore refuses all
writes after one session lease without contact, and the leader waits for that long.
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
    """The write floor of one chunkserver."""

    def __init__(self, files: ServerFiles, version: int | None = None) -> None:
        """``version`` is None if the chunkserver has never registered with a leader."""
        self._files = files
        self._version = version
        self._last_contact_s = float("-inf")
        self._commits: set[trio.Event] = set()

    @property
    def version(self) -> int | None:
        """The newest version that cannot be written."""
        return self._version

    def confirm_leader(self) -> None:
        """Record a reply from the leader."""
        self._last_contact_s = trio.current_time()

    async def set(self, version: int) -> None:
        """Refuse writes at or below this version. On return the floor is durable, and no clone that
        the previous floor admitted can still replace a chunk."""
        if self._version is None or version > self._version:
            await self._files.write(FLOOR, b"%d\n" % version)
            self._version = max(version, self._version or 0)
        for commit in list(self._commits):
            await commit.wait()

    @asynccontextmanager
    async def held(self, handle: int, version: int, since: int | None) -> AsyncIterator[None]:
        """Enclose the commit of a long-running change, so that ``set`` waits for it.

        ``since`` is the floor at which the change was admitted. Raises as ``check`` does, and also
        if the floor has risen, because the client chooses ``version``.
        """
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
        """Raise TideError if the chunk cannot be written at this version."""
        if self._version is None:
            return
        if version <= self._version:
            raise in_snapshot(handle, version)
        if trio.current_time() - self._last_contact_s > SESSION_LEASE_MS / 1000:
            raise TideError(Code.UNAVAILABLE, "this chunkserver has lost contact with the leader")


def in_snapshot(handle: int, version: int) -> TideError:
    """Build the error for a write under a grant that predates a snapshot."""
    return TideError(
        Code.STALE_VERSION,
        f"chunk {handle:016x} may be in a snapshot: a write at version {version:x} needs a new"
        " layout",
    )


async def load_write_floor(files: ServerFiles) -> WriteFloor:
    """Return the highest stored floor. Raises CORRUPT if it cannot be read."""
    return WriteFloor(files, await files.read_highest(FLOOR))
