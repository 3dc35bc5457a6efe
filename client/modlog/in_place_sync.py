"""Tracks files that are repeatedly overwritten in place and synced, such as databases. Does no I/O.

fdatasync(2) guarantees that the data can be read again, but not its timestamps. So once such a file
is registered with the servers, an fdatasync only syncs its data on the chunkservers, and the
attribute change goes with the next batch of the write-back log. If the client dies before that, the
servers increment the file's data version themselves, so that no client uses stale cached data (see
`metaserver/state/entries.py`, DoubtChunks).
"""

from ...fs.limits import OVERWRITTEN_MAX


class InPlaceSyncs:
    """The files that are registered with the servers, and those to register in the next batch."""

    def __init__(self) -> None:
        self._synced: set[int] = set()
        """Files that were synced since the last batch was made."""
        self._known: set[int] = set()
        """Files that are certainly registered."""
        self.announced: set[int] = set()
        """Those of the last batch."""

    def synced(self, inode: int) -> bool:
        """Record a sync. Return whether the file is registered, so that syncing its data
        suffices."""
        if len(self._synced) < OVERWRITTEN_MAX:
            self._synced.add(inode)
        return inode in self._known

    def next_batch(self, *, more: bool) -> list[int]:
        """The files to register in the next batch. ``more``: the log has changes beyond that
        batch."""
        self.announced = self._synced | self._known if more else self._synced
        self._synced = set()
        if len(self.announced) > OVERWRITTEN_MAX:
            self.announced = self.announced & self._known
        self._known &= self.announced
        return sorted(self.announced)

    def done(self) -> None:
        """Record that the servers have executed the batch."""
        self._known = self.announced

    def forget(self) -> None:
        """Drop all registrations, because there is a new session or log."""
        self._known = set()
        self.announced = set()
