"""The disk space of a file cache: eviction, and the reserve that offline work needs.

Open, changed and hoarded containers are retained. The others are evicted in LRU order when their
number or total size exceeds the limit.
"""

from ...fs.errors import Code, TideError
from ...fs.limits import MIB
from ...fs.ports.disk import Disk
from .ancestors import Ancestor
from .checksums import Seal
from .container import Container
from .container_files import (
    ContainerFiles,
    copy_named,
    is_local_only,
    is_named_whole,
    parts_of,
)
from .descriptors import Descriptors
from .index import ContainerIndex
from .offline_work import OfflineWork
from .running_sums import RunningSeal

COUNT_MAX = 131_072
"""The limit for containers that are neither open nor hoarded. Each takes about 1 KB of memory."""

FREE_BYTES = 16 * MIB
"""The free disk space that applications must leave while offline, because directory entries and the
offline log need space too. On a small disk it is 1/32 of the disk."""
SPACE_BYTES = 4 * MIB


class CacheSpace:
    """Implements ``Space`` for the containers."""

    def __init__(
        self,
        disk: Disk,
        capacity_bytes: int,
        index: ContainerIndex,
        files: ContainerFiles,
        descriptors: Descriptors,
        offline: OfflineWork | None,
    ) -> None:
        self.capacity_bytes = capacity_bytes
        self.bytes = 0
        self.descriptors = descriptors
        self.has_running_sums = offline is not None
        self._disk = disk
        self._index = index
        self._files = files
        self._offline = offline
        self._ancestors = None if offline is None else offline.ancestors
        self._unwatched_bytes = 0
        """How much may be written before the free disk space is checked again."""

    def is_offline(self) -> bool:
        """Whether the mount is offline, so that writes stay local."""
        return self._offline is not None and self._offline.is_offline()

    def mark_dirty(self, container: Container) -> None:
        self._index.dirty[container] = None

    def unseal(self, container: Container) -> None:
        self._files.unseal(container)

    def set_running_seal(self, container: Container, seal: RunningSeal) -> None:
        self._files.set_running_seal(container, seal)

    # --- eviction

    def account(self, new_bytes: int) -> None:
        self.bytes += new_bytes
        if self.is_offline():
            return  # offline, evicted files cannot be fetched again; see ``on_disk_full``
        while victim := self._index.idle.victim(0 if self._is_over_capacity else COUNT_MAX):
            self.evict(victim)

    @property
    def _is_over_capacity(self) -> bool:
        return self.bytes > self.capacity_bytes

    def on_disk_full(self, new_bytes: int) -> None:
        if self.is_offline():  # evicted files cannot be fetched again
            self.make_space(new_bytes)
        else:
            self.clear()

    def clear(self) -> None:
        """Evict all evictable containers."""
        while victim := self._index.idle.victim():
            self.evict(victim)

    def make_space(self, new_bytes: int = SPACE_BYTES) -> bool:
        """Evict up to ``new_bytes`` of expendable data. Return whether there was any."""
        end = self.bytes - new_bytes
        existed = self._index.idle.victim() is not None
        while self.bytes > end and (victim := self._index.idle.victim()):
            self.evict(victim)
        return existed or (self._ancestors is not None and self._ancestors.clear())

    @property
    def may_make_space_later(self) -> bool:
        """Whether files wait to be deleted until the log is on stable storage."""
        return bool(self._files.replaced)

    async def make_space_later(self) -> bool:
        """Sync the log so that those files are deleted, as ext4 commits its journal when it is
        full. Return whether there were any."""
        if self._offline is None or not self._files.replaced:
            return False
        await self._offline.sync()
        return True

    def drop(self, container: Container, *, later: bool = False) -> None:
        """Delete a container, with its changes. ``later``: only when the log that records this is
        on stable storage. A copy that may be hoarded is always deleted in that way."""
        has_hoard = self._offline is not None and self._offline.copies.exist
        self.evict(container, later=later or (has_hoard and bool(copy_named(container.path))))

    def evict(self, container: Container, *, later: bool = False) -> None:
        """Like ``drop``, for a container that the hoard does not need. Local-only data is always
        deleted ``later``."""
        is_named_later = container in self._files.named_later
        container.file.discard()
        self.detach(container)
        if later or is_local_only(container) or is_named_later:
            self._files.replaced.append(container.path)
        else:
            self._files.remove(container.path)

    def detach(self, container: Container) -> None:
        """Forget a container and its space, but leave its file."""
        self._index.remove(container)
        self._files.named_later.pop(container, None)
        if container.seal is not None:
            self.unseal(container)
        if container.running_seal is not None:
            self._files.set_running_seal(container, None)
        self.bytes -= container.data.bytes
        container.data.clear()
        if container.on_deleted is not None:
            container.on_deleted(container)

    # --- offline writes

    def admit(self, container: Container, start: int, new_bytes: int) -> None:
        if self._offline is None or not self._offline.is_offline():
            return
        if not container.changed:
            # The close must log this file, so a full log fails the first write instead.
            self._offline.reserve()
            self.keeps_ancestor(container)
            if new_bytes and 0 < container.size < start + new_bytes:
                self._unwatched_bytes = 0  # another program may have filled the disk
        # Before ``protect``: with that name, a restart takes the file for a changed one.
        self._unwatched_bytes -= new_bytes
        if self._unwatched_bytes < 0:
            self._watch(new_bytes)
        if container.is_rewrite:
            self._offline.copies.begin_rewrite(container.inode)
            container.is_rewrite = False
        if not container.kept:
            if container.running is not None:
                self.set_running_seal(container, container.running.seal())
            self._files.protect(container)  # the written data exists nowhere else
            if (known := container.file.expected) and 0 < known[0] <= start:
                self._files.seal(container, Seal(*known))

    def keeps_ancestor(self, container: Container) -> bool:
        """Store the ancestor of a container that is about to be changed in place, if one is needed.
        Return False if its data must be read from the device: see ``read_ancestor``."""
        if container.changed or self._ancestors is None or not self.is_offline():
            return True
        inode = container.inode
        version = container.version
        size = container.size
        if not self._ancestors.lacks(inode, version, size) or not is_named_whole(container):
            return True
        content = container.content()
        if content is None:
            return False
        self._unwatched_bytes -= size
        self._ancestors.copy(inode, version, content)
        return True

    async def read_ancestor(self, container: Container) -> None:
        """Store the ancestor of a container whose data is not in the page cache."""
        if self._ancestors is not None and not self.keeps_ancestor(container):
            self._unwatched_bytes -= container.size
            parts = parts_of(container.path)[: len(Ancestor._fields)]
            await self._ancestors.copy_file(container.path, Ancestor(*parts))

    def _watch(self, new_bytes: int) -> None:
        """Raise NO_SPACE if writing ``new_bytes`` leaves too little free disk space."""
        while True:
            total_bytes, free_bytes = self._disk.space()
            left_bytes = free_bytes - new_bytes - min(FREE_BYTES, total_bytes // 32)
            if left_bytes >= 0:
                self._unwatched_bytes = min(left_bytes // 2, FREE_BYTES)
                return
            if not self.make_space(-left_bytes):
                raise TideError(
                    Code.NO_SPACE,
                    "the disk of the cache directory is full, and the mount is offline",
                )
