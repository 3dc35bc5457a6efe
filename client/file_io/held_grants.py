"""Returns the write grants that a mount no longer needs, and reports the writes that it abandons.

Until its grants are returned, a session is a recorded writer of the chunks. If it expires, the
leader settles these chunks and invalidates the cached data of their files.
"""

from contextlib import suppress
from itertools import islice

import trio

from ...fs.errors import TideError
from ...fs.limits import GRANTS_RETURNED_AFTER_MS, GRANTS_RETURNED_MAX
from ...fs.messages.meta import RETURN_GRANTS_VERSION, ReturnGrants
from .backend import Backend
from .file import File


class HeldGrants:
    """The files for which a mount has requested write grants."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._files: dict[int, File] = {}
        self._failed: set[int] = set()
        self._sending: dict[int, trio.Event] = {}

    async def before_request(self, file: File) -> None:
        """Order a request for a grant after all reports about the file's earlier grants."""
        while file.inode in self._sending or file.inode in self._failed:
            if file.inode in self._sending:
                await self._sending[file.inode].wait()
            else:
                await self._send([file.inode], failed=True)
        self._files[file.inode] = file

    def abandoned(self, file: File) -> None:
        """Have the chunks of a file settled, because some replicas may have discarded changes."""
        if file.inode in self._files:
            self._failed.add(file.inode)
            self._backend.nursery.start_soon(self._report_failed)

    async def run(self) -> None:
        """Return the grants of closed files, until cancelled."""
        while True:
            await trio.sleep(GRANTS_RETURNED_AFTER_MS / 1000)
            await self._report_failed()
            with suppress(TideError):
                while idle := list(islice(filter(self._is_idle, self._files), GRANTS_RETURNED_MAX)):
                    for inode in idle:
                        self._files[inode].layout.forget_granted()
                    await self._send(idle, failed=False)
                    for inode in idle:
                        del self._files[inode]

    def _is_idle(self, inode: int) -> bool:
        file = self._files[inode]
        is_used = file.writers or file.has_uncommitted or file.is_busy or file.layout.lock.locked()
        return not (is_used or inode in self._failed)

    async def _report_failed(self) -> None:
        with suppress(TideError):  # ``run`` tries again
            while inodes := sorted(self._failed - self._sending.keys()):
                await self._send(inodes[:GRANTS_RETURNED_MAX], failed=True)

    async def _send(self, inodes: list[int], *, failed: bool) -> None:
        done = trio.Event()
        self._sending.update(dict.fromkeys(inodes, done))
        try:
            if self._backend.meta.cluster_version >= RETURN_GRANTS_VERSION:
                await self._backend.meta.call(ReturnGrants(inodes, failed))
            self._failed.difference_update(inodes)
        finally:
            for inode in inodes:
                del self._sending[inode]
            done.set()
