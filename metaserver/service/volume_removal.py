"""Deletes the contents of removed volumes incrementally, as `rm -r` would.

Each directory entry is removed by a separate change, which recalls leases like any other
(`coherence.py`). So an open file survives until it is closed. A new leader continues where the
previous one stopped.
"""

import logging
from collections.abc import Sequence
from functools import partial
from typing import Any

import trio

from ...fs.attributes import Kind
from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Change, DirectoryEntry, RemoveDirectory, Unlink
from ...fs.messages.volumes import MountVolume, RemoveVolume
from ..replication.driver import Driver
from ..sessions.coherence import Coherence, perform_own
from ..state.machine import State

NAMES_AT_ONCE = 64
"""The number of removals proposed at once, limited so that other requests are still served."""
RETRY_MS = 1_000

log = logging.getLogger(__name__)


class VolumeRemover:
    """Empties removed volumes, one after the other."""

    def __init__(self, state: State, driver: Driver, coherence: Coherence) -> None:
        self._state = state
        self._perform = partial(perform_own, driver, coherence)
        self._removed = trio.Event()

    def volume_removed(self) -> None:
        """Wake the task, because a volume was removed."""
        self._removed.set()

    async def run(self) -> None:
        """Empty each removed volume, until cancelled."""
        while True:
            removed = self._removed = trio.Event()
            for volume in self._state.volumes():
                if volume.removed and self._has_root(volume.root):
                    log.info("volume %s is being deleted", volume.name)
                    await self._empty(volume.root)
            await removed.wait()

    def _has_root(self, root: int) -> bool:
        try:
            return self._state.attributes(root).links > 0
        except TideError:  # the emptied root is deleted, but a file of the volume is still open
            return False

    async def _empty(self, root: int) -> None:
        """Delete the contents of a volume, the deepest directories first."""
        path = [root]
        while path:
            try:
                path = await self._step(path)
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("volume %d cannot be deleted yet: %s", root, error)
                await trio.sleep(RETRY_MS / 1000)
                path = [root]
        await self._perform(RemoveVolume(root, force=True))

    async def _step(self, path: list[int]) -> list[int]:
        """Delete some entries of the last directory in ``path``. Return the path to continue
        with."""
        entries = self._state.listing(path[-1], 0, NAMES_AT_ONCE).entries
        if not entries:
            return path[:-1]
        for entry in entries:
            inode = entry.attributes.inode
            is_full = entry.attributes.kind is Kind.DIRECTORY and entry.attributes.size
            if is_full and not self._state.is_mount_point(inode):
                return [*path, inode]
        await self._delete(path[-1], entries)
        return path

    async def _delete(self, directory: int, entries: Sequence[DirectoryEntry]) -> None:
        async def remove(entry: DirectoryEntry) -> None:
            try:
                await self._perform(self._removal_of(directory, entry))
            except TideError as error:
                if error.code not in (Code.NO_ENTRY, Code.NOT_EMPTY):  # else a client was faster
                    raise

        await each(remove, entries, cancels=False)

    def _removal_of(self, directory: int, entry: DirectoryEntry) -> Change[Any]:
        """The change that removes an entry. A volume that is mounted on the entry is only
        unmounted."""
        if self._state.is_mount_point(entry.attributes.inode):
            return MountVolume(entry.attributes.inode, 0, b"")
        if entry.attributes.kind is Kind.DIRECTORY:
            return RemoveDirectory(directory, entry.name)
        return Unlink(directory, entry.name)
