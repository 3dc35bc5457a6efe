"""Stores the parked data that earlier mounts on this mount point have left in the salvage store.

Such data has left the journal (`client/vfs/parked_data.py`). It becomes the only change of a log
whose session has expired, so the replay rule decides about it. It stays in the store, as lost, if
the contents of its file have changed: its own mount may have stored it, or a user has restored it.
"""

import fcntl
import logging
import os
from collections.abc import Sequence
from contextlib import closing

import trio

from ...fs.attributes import was_rewritten
from ...fs.errors import TideError
from ...fs.messages.meta import GetSpace
from ...fs.ports.disk import Disk, File
from ...fs.ports.disk_real import RealFile
from ..modlog.log import Pieces, Record
from ..salvage.changes import Basis
from ..salvage.file_format import load_index, load_pieces
from .reader import WrittenFile
from .recovery import KnownEntries, OpenCore, attributes_of, names_of

log = logging.getLogger(__name__)

RETRY_S = 15
"""Each attempt opens a session."""


class ParkedWrites:
    """Sends those of some files of the salvage store that have parked data of one cluster."""

    def __init__(self, disk: Disk, cluster: str, open_core: OpenCore) -> None:
        self.tried = trio.Event()
        """Set after one attempt for each file."""
        self._disk = disk
        self._cluster = cluster
        self._open_core = open_core

    async def run(self, paths: Sequence[str], after: trio.Event | None) -> None:
        """``after``: the end of the journals' recovery, whose deletions may free space."""
        if after is not None:
            await after.wait()
        while paths := [path for path in paths if await self._lacks_space(path)]:
            self.tried.set()
            await trio.sleep(RETRY_S)
        self.tried.set()

    async def _lacks_space(self, path: str) -> bool:
        """Make one attempt, and return whether another is needed."""
        try:
            with closing(self._disk.open(path)) as file:
                batch, start = await load_index(file)
                change = batch.changes[0]
                if batch.cluster != self._cluster or change.basis is None or not _lock(file):
                    return False
                pieces = await load_pieces(file, start, change)
                return not await self._send(path, change.basis, pieces)
        except TideError as error:
            log.warning("the waiting data in /%s is not stored: %s", path, error)
            return False

    async def _send(self, path: str, basis: Basis, pieces: Pieces) -> bool:
        """Returns False if the chunkservers have no space."""
        before, result = basis.before, basis.seen[0][0]
        seen = {known.inode: (known, above) for known, above in basis.seen}
        entries = KnownEntries({})
        async with self._open_core(entries) as core:
            now = (await attributes_of(core.meta, [before.inode])).get(before.inode)
            if now is None or not now.links or was_rewritten(before, now):
                return True
            space = await core.meta.call(GetSpace(without_quotas=True))
            if space.free_bytes < sum(len(data) for _, data in pieces):
                return False
            entries.known.update(await names_of(core.meta, seen))
            core.write_back_users.inherited = seen, entries.known
            record = Record(None, b"", result.ctime_ns, before, result, ())
            record.file, record.detached = WrittenFile(before.inode), pieces
            core.write_back.resume_changes([record])
            await core.write_back.flush()
            await core.salvage.wait_saved()
            if not core.salvage.lacks_changes:
                self._disk.remove(path)
                await self._disk.sync_directory(os.path.dirname(path))
        return True


def _lock(file: File) -> bool:
    """Return False if the client of the data lives. A simulated disk has no other processes."""
    try:
        if isinstance(file, RealFile):
            fcntl.flock(file.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True
