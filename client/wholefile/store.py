"""The life cycle of the containers of one mount: opening, closing, and replacing by newer versions.

`index.py` has their sets, `space.py` evicts them, and `quarantine.py` sets them aside. Two modules
build on this one: `durability.py` syncs containers, and `adoption.py` takes them from an earlier
process.
"""

from collections.abc import Callable, Mapping

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import TideError
from ...fs.limits import KIB
from ...fs.ports.disk import Disk
from ..cache_format import LOCAL_VERSIONS, CopyId
from .checked_file import CheckedFile
from .checksums import checksum_of
from .container import Container
from .container_files import (
    NEW,
    ContainerFiles,
    copy_named,
    is_local_only,
    is_named_whole,
    was_synced,
)
from .damage import DamagedFiles
from .descriptors import Descriptors
from .idle import NO_HOARD
from .index import ContainerIndex
from .offline_work import OfflineWork
from .quarantine import Quarantine
from .space import CacheSpace
from .unsent_appends import UnsentAppends

SMALL_BYTES = 256 * KIB
HOARD_MARK = f"{NEW}.hoard"
"""An empty file that exists while the complete states of the hoard are valid. Releases up to 0.4,
which do not maintain them, delete it as an incomplete download."""


class Containers:
    """The file cache of a mount. Created by ``new_containers``."""

    def __init__(
        self,
        disk: Disk,
        index: ContainerIndex,
        files: ContainerFiles,
        space: CacheSpace,
        quarantine: Quarantine,
        offline: OfflineWork | None,
    ) -> None:
        """``offline``: None in mode ``afs``."""
        self.disk = disk
        self.index = index
        self.newest = index.newest
        self.files = files
        self.space = space
        self.quarantine = quarantine
        self.offline = offline
        self.ancestors = None if offline is None else offline.ancestors
        self.unsent_appends = UnsentAppends()
        self.damage = DamagedFiles(index, files, space, quarantine, self.abandon)
        self.read_watchers: list[Callable[[int], None]] = []
        """Each gets the inode whenever a program is given the newest container of a file."""

    # --- what the vfs asks through ``FileCache``

    @property
    def capacity_bytes(self) -> int:
        return self.space.capacity_bytes

    @property
    def unwritten_bytes(self) -> int:
        """The bytes in containers that were changed."""
        return sum(container.data.bytes for container in self.index.dirty)

    def merged(self, attributes: Attributes) -> Attributes:
        """The servers' attributes, with the changes in the newest container."""
        newest = self.newest(attributes.inode)
        return attributes if newest is None else newest.merged(attributes)

    def is_old_open(self, inode: int, version: int) -> bool:
        """Whether the file is open with contents other than those that the next open(2) would get,
        given the remote ``version``."""
        containers = self.index.by_inode.get(inode)
        if not containers:
            return False
        newest = containers[-1]
        is_right = newest.changed or newest.version == version
        return any(
            container.openings for container in (containers[:-1] if is_right else containers)
        )

    def changed(self, inode: int) -> list[Container]:
        return self.index.changed(inode)

    def of(self, inode: int) -> list[Container]:
        """The containers of a file that can be opened, the newest last, in a list of their own."""
        return list(self.index.by_inode.get(inode, ()))

    def inodes(self) -> list[int]:
        """All files that have a container."""
        return list(self.index.by_inode)

    def cached_version(self, inode: int) -> int:
        """The data version of the newest container; 0: there is none."""
        newest = self.newest(inode)
        return 0 if newest is None else newest.version

    def learn(self, inode: int, version: int, size: int, content: Buffer) -> None:
        """Cache ``content`` as this data version of a file, padded with zeros to ``size``."""
        newest = self.newest(inode)
        if newest is not None and (newest.changed or newest.version == version):
            return
        if newest is not None and is_local_only(newest):
            return
        container = self.make(inode, version)
        self.prefer(container)
        if content:
            container.put(0, [content])
        container.resize(size)
        self.settle(container, version, checksum_of(0, [content]) if content else 0)
        self.leave(container)

    def outdate(self, inode: int) -> None:
        """Invalidate the newest container. Only existing handles continue to use it."""
        newest = self.newest(inode)
        if newest is not None and not newest.changed and not is_local_only(newest):
            self.settle(newest, 0, None)

    # --- opening and closing

    def make(self, inode: int, version: int) -> Container:
        """Create an empty container. It counts as open, and is the newest only after ``prefer``."""
        container = Container(self.space, inode, version, 0, self.files.new_path())
        container.openings = 1
        return container

    def enter(self, container: Container) -> None:
        """Increment the open count."""
        container.openings += 1
        container.file.is_released = False
        self.index.earlier.pop(container, None)
        self.index.idle.discard(container)

    def leave(self, container: Container) -> None:
        """Decrement the open count. An old version is deleted at its last close."""
        container.openings -= 1
        if container.openings or container.changed:
            return
        if (before := self.index.invalidated.pop(container, 0)) and not self.space.is_offline():
            container.version = before
        container.file.release()
        container.running = None
        if container.running_seal is not None:
            self.files.set_running_seal(container, None)
        if (reason := self.index.abandoned.get(container)) is not None:
            self.quarantine.add_refused(container, reason)
            return
        if container.file.damage and is_local_only(container):
            return  # `damage.py` has quarantined it
        if container.file.damage:
            self.space.evict(container)
        elif not container.version:
            self.space.drop(container)
        elif self.newest(container.inode) is not container:
            self.supersede(container, later=self.space.is_offline())
        elif not self.is_pinned(container.inode):
            self.index.idle.add(container)
            self.space.account(0)

    def shelve(self, container: Container) -> None:
        """Close an incomplete container, and keep it until its space is needed."""
        container.openings -= 1
        container.file.release()
        self.index.idle.add(container)
        self.space.account(0)

    def review(self, container: Container) -> None:
        """Make a closed container evictable if its file is no longer pinned."""
        if not container.openings and container not in self.index.idle:
            self.enter(container)
            self.leave(container)

    def is_pinned(self, inode: int) -> bool:
        """Whether the offline log has data of a file, which must then stay cached."""
        return self.offline is not None and self.offline.stores(inode)

    async def verify(self, container: Container) -> bool:
        """Whether a container has the checksum in its name. It may not after a machine crash during
        a change, or before it was fully on the disk. Such a container is deleted when it is closed,
        or quarantined if it is local-only (`damage.py`)."""
        try:
            await container.file.verify()
        except TideError:
            if not container.file.damage:
                raise
        container.verified = not container.file.damage
        return container.verified

    def note_read(self, inode: int) -> None:
        """Tell the ``read_watchers``."""
        for watcher in self.read_watchers:
            watcher(inode)

    # --- versions

    def prefer(self, container: Container) -> None:
        """Make this the newest container of its file."""
        containers = self.index.by_inode.setdefault(container.inode, [])
        if containers and containers[-1] is container:
            return
        if container in containers:
            containers.remove(container)
        needless = [other for other in containers if not other.openings and not other.changed]
        containers.append(container)
        for other in needless:
            # After a power loss, the offline log may still refer to the replaced version.
            self.supersede(other, later=self.space.is_offline() or is_local_only(container))

    def supersede(self, container: Container, *, later: bool) -> None:
        """Delete a closed container that is not the newest, unless the hoard needs it."""
        newest = self.newest(container.inode) or container
        is_remote = not newest.changed and not is_local_only(newest)
        is_earlier = not 0 < newest.version <= container.version
        if is_remote and is_earlier and self._is_needed(container):
            self.index.idle.discard(container)
            self.index.earlier[container] = None
        else:
            self.space.drop(container, later=later)

    def _is_needed(self, container: Container) -> bool:
        if self.offline is None or is_local_only(container):
            return False
        return self.offline.needs(container.inode, container.version)

    def release_earlier_versions(self) -> None:
        """Delete the superseded containers that the hoard no longer needs."""
        for container in list(self.index.earlier):
            if self.newest(container.inode) is container:
                del self.index.earlier[container]
                self.index.idle.add(container)
            else:
                self.supersede(container, later=self.space.is_offline())

    def mark_hoard(self) -> None:
        """Create ``HOARD_MARK``."""
        if not self.disk.exists(HOARD_MARK):
            self.disk.open(HOARD_MARK, create=True).close()
            self.files.is_renamed = True

    def revert(self, inode: int, version: int) -> None:
        """Discard the remote versions of a file that follow this one. Handles keep theirs."""
        for container in self.of(inode):
            if container.changed or is_local_only(container):
                continue
            if container.version == version:
                self.prefer(container)
                return
        self.outdate(inode)

    def forget(self, inode: int, *, keeps_basis: bool = False) -> None:
        """Delete the closed containers of a removed file. ``keeps_basis``: another client may have
        replaced the file, so a large container is retained as the delta basis for its successor."""
        for container in self.of(inode):
            if keeps_basis and self._is_needed(container):
                continue
            if keeps_basis and container in self.index.idle and not is_local_only(container):
                for needless in self.index.by_size.retire(container, self.space.capacity_bytes):
                    if needless in self.index.idle:
                        self.space.drop(needless, later=self.space.is_offline())
            elif not container.openings and not container.changed:
                self.space.drop(container, later=self.space.is_offline())

    def invalidated(self, inode: int, before: int, version: int) -> None:
        """Let an open container remain the current one until its last close, although the servers
        have raised the version of the unchanged file."""
        newest = self.newest(inode)
        if newest is not None and newest.openings and newest.version == before:
            self.index.invalidated.setdefault(newest, before)
            newest.version = version

    def renumber(self, numbers: Mapping[int, int]) -> None:
        """Follow the inodes that the write-back log has given other numbers. A restart finds the
        file of a synced container by the number in its name: see ``durability.sync_renumbered``."""
        for old in self.index.by_inode.keys() & numbers.keys():
            self.index.by_inode[numbers[old]] = self.index.by_inode.pop(old)
            for container in self.index.by_inode[numbers[old]]:
                container.inode = numbers[old]
                if container.kept:
                    container.kept = False
                    self.files.protect(container, synced=was_synced(container))

    # --- the end of changes

    def settle(self, container: Container, version: int, checksum: int | None) -> None:
        """Mark a container as clean at ``version``; with 0, only existing handles use it. Without a
        checksum it does not survive a restart."""
        self.index.unsent.pop(container, None)
        self.index.invalidated.pop(container, None)
        self.index.dirty.pop(container, None)
        keeps_prefix = checksum is None and self._has_named_prefix(container)
        if not keeps_prefix:
            self.index.unsynced.pop(container, None)
        self.end_rewrite(container)
        if version:
            self.index.abandoned.pop(container, None)
        is_sent = is_local_only(container) and 0 < version < LOCAL_VERSIONS
        keeps_name = is_sent and is_named_whole(container) and checksum == container.checksum
        container.version = version
        container.version_size = container.size
        if is_local_only(container):
            self.index.unsynced[container] = None
        container.changed = container.kept = False
        container.file.is_replaceable = 0 < version < LOCAL_VERSIONS
        self.index.by_size.add(container)
        if checksum is not None and container.is_named_by(checksum):
            container.checksum = checksum
            container.file.expected = container.size, checksum
            if keeps_name:
                # After a crash, the log on the disk would look for the data under the old name.
                self.files.named_later[container] = None
            else:
                self.files.name_whole(container, checksum)
            self._rely_on(container)
        elif not (container.path.startswith(NEW) or container in self.index.abandoned):
            container.prefix = None
            # Under its old name, a restart would take it for a version or for unpublished writes.
            if not keeps_prefix:
                self.files.rename(container, self.files.new_path())

    def _has_named_prefix(self, container: Container) -> bool:
        """Whether a hoarded container has only grown since it got its name."""
        if self.offline is None or not container.changed or copy_named(container.path) is None:
            return False
        return self.offline.copies.is_hoarded(container.inode)

    def end_rewrite(self, container: Container) -> None:
        """Record that the changes of a container are complete, or given up."""
        container.is_rewrite = False
        if self.offline is not None and container.kept:
            self.offline.copies.end_rewrite(container.inode)

    def rely_on(self, inode: int, *, is_hoarded: bool = False) -> None:
        """Make the cached copy of a hoarded file durable with the next sync of the journal.
        ``is_hoarded``: a walk has found the file, which may not be in a complete state yet."""
        newest = self.newest(inode)
        if newest is not None and newest not in self.index.unsent and is_named_whole(newest):
            self._rely_on(newest, is_hoarded=is_hoarded)

    def _rely_on(self, container: Container, *, is_hoarded: bool = False) -> None:
        if self.offline is None or not container.version:
            return
        copies = self.offline.copies
        copy = CopyId(container.inode, container.version, container.size, container.checksum)
        if (is_hoarded or copies.is_hoarded(copy.inode)) and copies.record(copy):
            self.index.unsynced[container] = None

    def settle_unsent(self, container: Container, version: int, checksum: int) -> None:
        """Mark a container as clean at the ``version`` that the servers will have when the
        write-back log is sent. Until then its name must not contain that version, which may get
        other data."""
        self.settle(container, version, None)
        container.checksum = checksum
        container.file.expected = container.size, checksum
        self.index.unsent[container] = None

    def sent(self, container: Container) -> None:
        """Record that the write-back log has sent the data of a container."""
        if container in self.index.unsent and not container.changed:
            self.settle(container, container.version, container.checksum)

    def rebase(self, container: Container, version: int, size: int) -> None:
        """Rebase a container that is being changed on the version and size that the servers now
        have."""
        container.version = version
        container.version_size = size
        if container.kept:
            container.kept = False
            # Its name contains the version.
            self.files.protect(container, synced=was_synced(container))
        self.unsent_appends.rebased(container, size)

    def resume(self, container: Container) -> None:
        """Make a container that is ``left`` the newest one of its file, with its changes."""
        self.index.discard_left(container)
        self.space.mark_dirty(container)
        self.prefer(container)

    def lose_changes(self, inode: int) -> None:
        """Never publish what was written to the file."""
        for container in self.changed(inode):
            self.abandon(container, "this mount has lost its lock on the file")

    def abandon(self, container: Container, reason: str) -> None:
        """Give up publishing the changes of a container. Its data is quarantined at its last close,
        unless a later write gets it published."""
        is_set_aside = container.changed and container.file.damage
        if container.kept or is_set_aside or (container.changed and container.data.bytes):
            self.index.abandoned[container] = reason
        # ``leave`` quarantines or deletes the container at once if no handle has it open.
        self.enter(container)
        self.settle(container, 0, None)
        self.leave(container)


def new_containers(disk: Disk, capacity_bytes: int, offline: OfflineWork | None) -> Containers:
    """An empty file cache, which `adoption.py` can fill."""
    index = ContainerIndex(NO_HOARD if offline is None else offline.hoard)
    files = ContainerFiles(disk)

    def on_damage(file: CheckedFile) -> None:
        cache.damage.found(file)

    descriptors = Descriptors(disk, NEW, on_damage)
    space = CacheSpace(disk, capacity_bytes, index, files, descriptors, offline)
    cache: Containers = Containers(
        disk, index, files, space, Quarantine(space, files, offline), offline
    )
    return cache
