"""Collects atime updates, which are sent to the metaservers later in batches. Does no I/O.

With relatime (mount(8)), a read updates the atime only if the file has changed since the last
update, or after a day. The new atime is visible on this mount at once, and on others after the next
batch; it is lost if the client dies. The server accepts an update only if the inode has not changed
since it was cached, so an atime that was set meanwhile (utimensat(2)) is preserved.
"""

from collections.abc import Callable, Iterator

from ...fs.attributes import Attributes, Kind
from ...fs.messages.meta import AtimeUpdate
from ..options import AccessTimes

DAY_NS = 24 * 3600 * 10**9

CachedAttributes = Callable[[int], Attributes | None]
"""Returns the cached attributes of an inode."""


class AtimeUpdates:
    """The unsent atime updates, by inode."""

    def __init__(self, rule: AccessTimes, *, directories: bool = True) -> None:
        self._rule = rule
        self.always = rule is AccessTimes.ALWAYS
        self._directories = directories
        self._noted: dict[int, int] = {}
        self.atime_ns: Callable[[int], int | None] = self._noted.get
        """The unsent atime of an inode, if any."""
        self.has: Callable[[int], bool] = self._noted.__contains__

    def __len__(self) -> int:
        return len(self._noted)

    def note(self, attributes: Attributes, now_ns: int) -> bool:
        """Record a read of an inode. Return whether its atime changes."""
        if not self.is_due(attributes, now_ns):
            return False
        self._noted[attributes.inode] = now_ns
        return True

    def is_due(self, attributes: Attributes, now_ns: int) -> bool:
        """Whether a read changes the atime."""
        if self._rule is AccessTimes.NEVER:
            return False
        if attributes.kind is Kind.DIRECTORY and not self._directories:
            return False
        if self._rule is AccessTimes.ALWAYS:
            return True
        atime_ns = self._noted.get(attributes.inode, attributes.atime_ns)
        changed_ns = max(attributes.mtime_ns, attributes.ctime_ns)
        return atime_ns <= changed_ns or now_ns - atime_ns >= DAY_NS

    def drop(self, inode: int) -> None:
        """Discard the update of an inode that was deleted, or whose atime was set explicitly."""
        self._noted.pop(inode, None)

    def take(self, count_max: int, known: CachedAttributes) -> Iterator[list[AtimeUpdate]]:
        """Remove the present updates, batch by batch. Inodes that are first read meanwhile remain,
        so that a busy reader does not cause one request after the other."""
        batch: list[AtimeUpdate] = []
        for inode in [*self._noted]:
            atime_ns = self._noted.pop(inode, None)
            if atime_ns is not None and (attributes := known(inode)) is not None:
                batch.append(AtimeUpdate(inode, attributes.change, atime_ns))
            if len(batch) == count_max:
                yield batch
                batch = []
        if batch:
            yield batch
