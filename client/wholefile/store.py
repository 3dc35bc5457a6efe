"""The file cache of one mount: stores, evicts and recovers its containers.

Open, changed and hoarded containers are retained. The others are evicted in LRU order when their
number or total size exceeds the limit. The *newest* container of a file serves all opens of the
mount. Others exist only for files that were open when another client published a version, and for
the last complete state of the hoard.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.limits import KIB, MIB
from ...fs.ports.disk import Disk, File
from ..cache_format import LOCAL_VERSIONS
from ..takeover_record import StoreRecord
from .ancestors import Ancestor, Ancestors
from .container import Container, checksum_of, checksum_read, inherited_container
from .container_files import (
    DIRECTORY,
    NEW,
    ContainerFiles,
    Whole,
    is_local_only,
    is_named_whole,
    parts_of,
    was_synced,
)
from .delta.by_size import BySize
from .idle import NO_HOARD, Hoarded, Idle
from .tails import Tails

log = logging.getLogger(__name__)

COUNT_MAX = 131_072
"""The limit for containers that are neither open nor hoarded. Each takes about 1 KB of memory."""

FREE_BYTES = 16 * MIB
"""The free disk space that applications must leave while offline, because directory entries and the
offline log need space too. On a small disk it is 1/32 of the disk."""
SPACE_BYTES = 4 * MIB
SYNCED_AT_ONCE = 8
SMALL_BYTES = 256 * KIB
HOARD_MARK = f"{NEW}.hoard"
"""An empty file that exists while the complete states of the hoard are valid. Releases up to 0.4,
which do not maintain them, delete it as an incomplete download."""


class OfflineWork(Protocol):
    """The offline log and the conflict list, which refer to containers in mode ``coda``."""

    ancestors: Ancestors
    hoard: Hoarded
    """It applies until ``Containers.hoard_changed``."""

    def is_offline(self) -> bool: ...

    def stores(self, inode: int) -> bool:
        """Whether a file has unsent data, and so must stay cached regardless of its size."""

    def needs(self, inode: int, version: int) -> bool:
        """Whether a version must stay cached although another client has replaced it."""

    def reserve(self) -> None:
        """Raise NO_SPACE if the log cannot take the write of one more file."""

    async def sync(self) -> None: ...

    def report(self, inode: int, path: str, detail: str, *, is_refused: bool = False) -> None:
        """List the data of a file that was quarantined as ``path``."""

    def verified(self) -> None:
        """Record that all local-only data has been verified once."""


class Containers:
    """All containers of a mount. Created by ``open_containers``."""

    def __init__(self, disk: Disk, capacity_bytes: int, offline: OfflineWork | None) -> None:
        """``offline``: None in mode ``afs``."""
        self.offline = offline
        self.ancestors = None if offline is None else offline.ancestors
        self._disk = disk
        self.capacity_bytes = capacity_bytes
        self.bytes = 0
        self._of: dict[int, list[Container]] = {}
        """By inode; the newest is the last."""
        self._idle = Idle(NO_HOARD if offline is None else offline.hoard)
        self.by_size = BySize()
        self._changed: dict[Container, None] = {}
        self.files = ContainerFiles(disk)
        self._unsent: dict[Container, None] = {}
        self.tails = Tails()
        self.quarantine_watchers: list[Callable[[int, str, str], None]] = []
        """In mode ``afs``, each gets the inode, path and cause of every quarantined container."""
        self.read_watchers: list[Callable[[int], None]] = []
        """Each gets the inode whenever a program is given the newest container of a file."""
        self._abandoned: dict[Container, str] = {}
        """The open containers whose writes cannot be published, with the reason."""
        self._invalidated: dict[Container, int] = {}
        """The open containers whose version was raised without a change, with the earlier one."""
        self._broken: set[Container] = set()
        """The damaged containers that are still open."""
        self._unsynced: dict[Container, None] = {}
        """The containers with local-only data that may not be on stable storage."""
        self._earlier: dict[Container, None] = {}
        """The closed containers that are superseded, but that the hoard ``needs``."""
        self._unwatched_bytes = 0
        """How much may be written before the free disk space is checked again."""
        self.left: list[Container] = []
        """Containers that were synced but not published when the last mount ended. They are
        published or quarantined before they can be opened."""

    def is_offline(self) -> bool:
        """Whether the mount is offline, so that writes stay local."""
        return self.offline is not None and self.offline.is_offline()

    def _is_pinned(self, inode: int) -> bool:
        return self.offline is not None and self.offline.stores(inode)

    # --- the Space protocol of the containers

    def open(self, path: str) -> File:
        return self._disk.open(path, create=path.startswith(NEW))

    def account(self, new_bytes: int) -> None:
        self.bytes += new_bytes
        if self.is_offline():
            return  # offline, evicted files cannot be fetched again; see ``on_disk_full``
        while victim := self._idle.victim(0 if self._is_over_capacity else COUNT_MAX):
            self.drop(victim)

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
        while victim := self._idle.victim():
            self.drop(victim)

    def make_space(self, new_bytes: int = SPACE_BYTES) -> bool:
        """Evict up to ``new_bytes`` of expendable data. Return whether there was any."""
        end = self.bytes - new_bytes
        existed = self._idle.victim() is not None
        while self.bytes > end and (victim := self._idle.victim()):
            self.drop(victim)
        return existed or (self.ancestors is not None and self.ancestors.clear())

    @property
    def may_make_space_later(self) -> bool:
        """Whether files wait to be deleted until the log is on stable storage."""
        return bool(self.files.replaced)

    async def make_space_later(self) -> bool:
        """Sync the log so that those files are deleted, as ext4 commits its journal when it is
        full. Return whether there were any."""
        if self.offline is None or not self.files.replaced:
            return False
        await self.offline.sync()
        return True

    def mark_dirty(self, container: Container) -> None:
        self._changed[container] = None

    def admit(self, container: Container, new_bytes: int) -> None:
        if self.offline is None or not self.offline.is_offline():
            return
        if not container.changed:
            # The close must log this file, so a full log fails the first write instead.
            self.offline.reserve()
            self.keeps_ancestor(container)
        if not container.kept:
            self.files.protect(container)  # the written data exists nowhere else
        self._unwatched_bytes -= new_bytes
        if self._unwatched_bytes < 0:
            self._watch(new_bytes)

    def keeps_ancestor(self, container: Container) -> bool:
        """Store the ancestor of a container that is about to be changed in place, if one is needed.
        Return False if its data must be read from the device: see ``read_ancestor``."""
        if container.changed or self.ancestors is None or not self.is_offline():
            return True
        inode, version, size = container.inode, container.version, container.size
        if not self.ancestors.lacks(inode, version, size) or not is_named_whole(container):
            return True
        content = container.content()
        if content is None:
            return False
        self._unwatched_bytes -= size
        self.ancestors.copy(inode, version, content)
        return True

    async def read_ancestor(self, container: Container) -> None:
        """Store the ancestor of a container whose data is not in the page cache."""
        if self.ancestors is not None and not self.keeps_ancestor(container):
            self._unwatched_bytes -= container.size
            parts = parts_of(container.path)[: len(Ancestor._fields)]
            await self.ancestors.copy_file(container.path, Ancestor(*parts))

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

    def hoard_changed(self, hoard: Hoarded) -> None:
        """Replace the set of containers that are exempt from eviction."""
        self._idle.hoard_changed(hoard)

    # --- earlier versions of hoarded files

    def note_read(self, inode: int) -> None:
        """Tell the ``read_watchers``."""
        for watcher in self.read_watchers:
            watcher(inode)

    def mark_hoard(self) -> None:
        """Create ``HOARD_MARK``."""
        if not self._disk.exists(HOARD_MARK):
            self.open(HOARD_MARK).close()
            self.files.is_renamed = True

    def _is_needed(self, container: Container) -> bool:
        if self.offline is None or is_local_only(container):
            return False
        return self.offline.needs(container.inode, container.version)

    def _supersede(self, container: Container, *, later: bool) -> None:
        """Delete a closed container that is not the newest, unless the hoard needs it."""
        newest = self.newest(container.inode) or container
        is_remote = not newest.changed and not is_local_only(newest)
        is_earlier = not 0 < newest.version <= container.version
        if is_remote and is_earlier and self._is_needed(container):
            self._idle.discard(container)
            self._earlier[container] = None
        else:
            self.drop(container, later=later)

    def with_earlier_versions(self) -> list[int]:
        """The files that have more than one container."""
        return [inode for inode, containers in self._of.items() if containers[1:]]

    def release_earlier_versions(self) -> None:
        """Delete the superseded containers that the hoard no longer needs."""
        for container in list(self._earlier):
            if self.newest(container.inode) is container:
                del self._earlier[container]
                self._idle.add(container)
            else:
                self._supersede(container, later=self.is_offline())

    def revert(self, inode: int, version: int) -> None:
        """Discard the remote versions of a file that follow this one. Handles keep theirs."""
        for container in list(self._of.get(inode, ())):
            if container.changed or is_local_only(container):
                continue
            if container.version == version:
                self.prefer(container)
                return
        self.outdate(inode)

    # --- finding

    def newest(self, inode: int) -> Container | None:
        """The container for the next open(2), if there is one."""
        containers = self._of.get(inode)
        return containers[-1] if containers else None

    def is_old_open(self, inode: int, version: int) -> bool:
        """Whether the file is open with contents other than those that the next open(2) would get,
        given the remote ``version``."""
        containers = self._of.get(inode)
        if not containers:
            return False
        newest = containers[-1]
        is_right = newest.changed or newest.version == version
        return any(
            container.openings for container in (containers[:-1] if is_right else containers)
        )

    def changed(self, inode: int) -> list[Container]:
        """The containers of a file that were changed."""
        return [container for container in self._of.get(inode, ()) if container.changed]

    def unlogged(self) -> list[int]:
        """Implements ``Contents`` for the offline log."""
        return [container.inode for container in self._changed if container.kept]

    def all_changed(self) -> list[Container]:
        """All containers that were changed."""
        return list(self._changed)

    def inodes(self) -> list[int]:
        """All files that have a container."""
        return list(self._of)

    def merged(self, attributes: Attributes) -> Attributes:
        """The servers' attributes, with the changes in the newest container."""
        newest = self.newest(attributes.inode)
        return attributes if newest is None else newest.merged(attributes)

    def version_held(self, inode: int) -> int:
        """The data version of the newest container; 0: there is none."""
        newest = self.newest(inode)
        return 0 if newest is None else newest.version

    @property
    def unwritten_bytes(self) -> int:
        """The bytes in containers that were changed."""
        return sum(container.data.bytes for container in self._changed)

    # --- life cycle

    def make(self, inode: int, version: int) -> Container:
        """Create an empty container. It counts as open, and is the newest only after ``prefer``."""
        container = Container(self, inode, version, 0, self.files.new_path())
        container.openings = 1
        return container

    def enter(self, container: Container) -> None:
        """Increment the open count."""
        container.openings += 1
        self._earlier.pop(container, None)
        self._idle.discard(container)

    def leave(self, container: Container) -> None:
        """Decrement the open count. An old version is deleted at its last close."""
        container.openings -= 1
        if container.openings or container.changed:
            return
        if (before := self._invalidated.pop(container, 0)) and not self.is_offline():
            container.version = before
        if container not in self._unsynced or container.size <= SMALL_BYTES:
            container.close()  # otherwise ``sync`` does
        if container in self._broken:
            self._broken.discard(container)
            self._quarantine_damaged(container)
            return
        if (reason := self._abandoned.get(container)) is not None:
            self._quarantine_refused(container, reason)
            return
        is_usable = container.version > 0 and (container.verified or is_local_only(container))
        if not is_usable:
            self.drop(container)
        elif self.newest(container.inode) is not container:
            self._supersede(container, later=self.is_offline())
        elif not self._is_pinned(container.inode):
            self._idle.add(container)
            self.account(0)

    def shelve(self, container: Container) -> None:
        """Close an incomplete container, and keep it until its space is needed."""
        container.openings -= 1
        container.close()
        self._idle.add(container)
        self.account(0)

    def review(self, container: Container) -> None:
        """Make a closed container evictable if its file is no longer pinned."""
        if not container.openings and container not in self._idle:
            self.enter(container)
            self.leave(container)

    def prefer(self, container: Container) -> None:
        """Make this the newest container of its file."""
        containers = self._of.setdefault(container.inode, [])
        if containers and containers[-1] is container:
            return
        if container in containers:
            containers.remove(container)
        needless = [other for other in containers if not other.openings and not other.changed]
        containers.append(container)
        for other in needless:
            # After a power loss, the offline log may still refer to the replaced version.
            self._supersede(other, later=self.is_offline() or is_local_only(container))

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

    def renumber(self, numbers: Mapping[int, int]) -> None:
        """Follow the inodes that the write-back log has given other numbers. A restart finds the
        file of a synced container by the number in its name: see ``sync_renumbered``."""
        for old in self._of.keys() & numbers.keys():
            self._of[numbers[old]] = self._of.pop(old)
            for container in self._of[numbers[old]]:
                container.inode = numbers[old]
                if container.kept:
                    container.kept = False
                    self.files.protect(container, synced=was_synced(container))

    async def sync_renumbered(self) -> None:
        """Make the names durable that ``renumber`` has changed."""
        await self._disk.sync_directory(DIRECTORY)

    def invalidated(self, inode: int, before: int, version: int) -> None:
        """Let an open container remain the current one until its last close, although the servers
        have raised the version of the unchanged file."""
        newest = self.newest(inode)
        if newest is not None and newest.openings and newest.version == before:
            self._invalidated.setdefault(newest, before)
            newest.version = version

    def lose_changes(self, inode: int) -> None:
        """Never publish what was written to the file."""
        for container in self.changed(inode):
            self.abandon(container, "this mount has lost its lock on the file")

    def abandon(self, container: Container, reason: str) -> None:
        """Give up publishing the changes of a container. Its data is quarantined at its last close,
        unless a later write gets it published."""
        if container.kept or (container.changed and container.data.bytes):
            self._abandoned[container] = reason
        # ``leave`` quarantines or deletes the container at once if no handle has it open.
        self.enter(container)
        self.settle(container, 0, None)
        self.leave(container)

    def settle(self, container: Container, version: int, checksum: int | None) -> None:
        """Mark a container as clean at ``version``; with 0, only existing handles use it. Without a
        checksum it does not survive a restart."""
        self._unsent.pop(container, None)
        self._invalidated.pop(container, None)
        self._changed.pop(container, None)
        self._unsynced.pop(container, None)
        if version:
            self._abandoned.pop(container, None)
        is_sent = is_local_only(container) and 0 < version < LOCAL_VERSIONS
        keeps_name = is_sent and is_named_whole(container) and checksum == container.checksum
        container.version, container.version_size = version, container.size
        if is_local_only(container):
            self._unsynced[container] = None
        container.changed = container.kept = False
        self.by_size.add(container)
        if checksum is not None and container.is_named_by(checksum):
            container.checksum = checksum
            if keeps_name:
                # After a crash, the log on the disk would look for the data under the old name.
                self.files.named_later[container] = None
            else:
                self.files.name_whole(container, checksum)
        elif not container.path.startswith(NEW) and container not in self._abandoned:
            # Under its old name, a restart would take it for a version or for unpublished writes.
            self.files.rename(container, self.files.new_path())

    def settle_unsent(self, container: Container, version: int, checksum: int) -> None:
        """Mark a container as clean at the ``version`` that the servers will have when the
        write-back log is sent. Until then its name must not contain that version, which may get
        other data."""
        self.settle(container, version, None)
        container.checksum = checksum
        self._unsent[container] = None

    def unsent(self) -> list[Container]:
        """The containers that wait for the write-back log."""
        return list(self._unsent)

    def sent(self, container: Container) -> None:
        """Record that the write-back log has sent the data of a container."""
        if container in self._unsent and not container.changed:
            self.settle(container, container.version, container.checksum)

    def rebase(self, container: Container, version: int, size: int) -> None:
        """Rebase a container that is being changed on the version and size that the servers now
        have."""
        container.version, container.version_size = version, size
        if container.kept:
            container.kept = False
            # Its name contains the version.
            self.files.protect(container, synced=was_synced(container))
        self.tails.rebased(container, size)

    async def keep(self, container: Container) -> None:
        """Sync a container, and name it so that it is found after a restart."""
        # The data first: after a power loss, the new name asserts that the data was synced.
        await container.sync()
        if not was_synced(container):
            container.kept = False
            self.files.protect(container, synced=True)
            await self._disk.sync_directory(DIRECTORY)

    async def keep_open(self) -> None:
        """Sync and rename, once, each container that is being written offline. After a power loss
        such a file has everything that was written up to the sync, and part of the later writes."""
        unsynced = [
            container for container in self._changed if container.kept and not was_synced(container)
        ]
        for container in unsynced:
            if container not in self._changed:
                continue  # it was closed while others were synced
            path = container.path
            # Otherwise a program's close would close the descriptor during the sync.
            self.enter(container)
            try:
                await container.sync()
            finally:
                self.leave(container)
            if container in self._changed and container.path == path:
                container.kept = False
                self.files.protect(container, synced=True)
        if unsynced:
            await self._disk.sync_directory(DIRECTORY)

    def drop(self, container: Container, *, later: bool = False) -> None:
        """Delete a container, with its changes. ``later``: only when the log that records this is
        on stable storage. Local-only data is always deleted in that way."""
        is_named_later = container in self.files.named_later
        self._detach(container)
        if later or is_local_only(container) or is_named_later:
            self.files.replaced.append(container.path)
        else:
            self.files.remove(container.path)

    def _detach(self, container: Container) -> None:
        """Remove a container from all indexes, so that it cannot be opened."""
        self._unsynced.pop(container, None)
        self._broken.discard(container)
        self._earlier.pop(container, None)
        self._abandoned.pop(container, None)
        self.by_size.discard(container)
        self._idle.discard(container)
        self._unsent.pop(container, None)
        self._invalidated.pop(container, None)
        self._changed.pop(container, None)
        self.files.named_later.pop(container, None)
        containers = self._of.get(container.inode, [])
        if container in containers:
            containers.remove(container)
        if not containers:
            self._of.pop(container.inode, None)
        container.close()
        self.bytes -= container.data.bytes
        container.data.clear()
        if container.on_deleted is not None:
            container.on_deleted(container)

    def quarantine(self, container: Container) -> str:
        """Quarantine a container for the user. Return its new path in the cache directory."""
        self._detach(container)
        return self.files.quarantine(container)

    def quarantine_outdated(self, container: Container) -> str:
        """Quarantine and report synced writes that are based on a superseded version."""
        path = self.quarantine(container)
        cause = "it was changed elsewhere before synced local writes were published"
        if self.offline is None:
            self._report_quarantined(container.inode, path, cause)
        else:
            self.offline.report(container.inode, path, f"{cause}. They are kept as {path}")
        return path

    def _report_quarantined(self, inode: int, path: str, cause: str) -> None:
        for watcher in self.quarantine_watchers:
            watcher(inode, path, cause)

    def _quarantine_damaged(self, container: Container) -> None:
        path = self.quarantine(container)
        if self.offline is not None:
            detail = f"the unsent data is damaged on the local disk. It is kept as {path}"
            self.offline.report(container.inode, path, detail)

    def _quarantine_refused(self, container: Container, reason: str) -> None:
        inode, path = container.inode, self.quarantine(container)
        cause = f"writes could not be published ({reason})"
        if self.offline is None:
            log.warning("inode %d: %s; they are in the cache, as %s", inode, cause, path)
            self._report_quarantined(inode, path, reason)
        else:
            self.offline.report(inode, path, f"{cause}. They are kept as {path}", is_refused=True)

    def forget(self, inode: int, *, keeps_basis: bool = False) -> None:
        """Delete the closed containers of a removed file. ``keeps_basis``: another client may have
        replaced the file, so a large container is retained as the delta basis for its successor."""
        for container in list(self._of.get(inode, ())):
            if keeps_basis and self._is_needed(container):
                continue
            if keeps_basis and container in self._idle and not is_local_only(container):
                for needless in self.by_size.retire(container, self.capacity_bytes):
                    if needless in self._idle:
                        self.drop(needless, later=self.is_offline())
            elif not container.openings and not container.changed:
                self.drop(container, later=self.is_offline())

    async def verify(self, container: Container) -> bool:
        """Whether a container has the checksum in its name. It may not after a machine crash during
        a change, or before it was fully on the disk. Such a container is deleted when it is closed,
        or quarantined if it is local-only."""
        try:
            container.verified = await checksum_read(container) == container.checksum
        except TideError as error:
            log.info("a cached file is unreadable: %s", error)
        if not container.verified and is_local_only(container):
            self._broken.add(container)
        return container.verified

    # --- local-only data

    def local_only(self) -> list[Container]:
        """All complete containers with local-only data."""
        cached = (container for containers in self._of.values() for container in containers)
        return [
            container for container in cached if is_local_only(container) and not container.changed
        ]

    def has(self, inode: int, version: int) -> bool:
        """Whether a clean container of this version exists."""
        return any(
            container.version == version and not container.changed
            for container in self._of.get(inode, ())
        )

    def may_be_unsynced(self, inode: int) -> None:
        """Include in the next sync a file that an earlier process stored, possibly without
        syncing."""
        newest = self.newest(inode)
        if newest is not None and is_local_only(newest):
            self._unsynced[newest] = None

    def sync_with_log(self, inode: int) -> None:
        """Include a cached file in the next sync, because logged changes are useless without it."""
        newest = self.newest(inode)
        if newest is not None and not newest.changed:
            self._unsynced[newest] = None

    async def sync(self) -> Callable[[], None]:
        """Implements ``Contents`` for the offline log."""
        await self.files.sync_quarantine()
        # Copies, because later entries belong to log records that this sync may not cover.
        replaced, named_later = list(self.files.replaced), list(self.files.named_later)
        unsynced, self._unsynced = self._unsynced, {}
        is_renamed, self.files.is_renamed = self.files.is_renamed or bool(unsynced), False
        failures: list[TideError] = []

        async def sync_one(container: Container) -> None:
            try:
                await self._sync(container)
            except TideError as error:  # raising would cancel the other syncs
                failures.append(error)
            else:
                del unsynced[container]

        try:
            await each(sync_one, list(unsynced), SYNCED_AT_ONCE)
            if failures:
                raise failures[0]
            if is_renamed:  # otherwise a name could have an older version than the log
                await self.files.sync_names()
        except BaseException:
            # Also if a signal has interrupted the fsync(2). The next one would otherwise declare
            # the log durable without this data.
            self._unsynced.update(dict.fromkeys(filter(self._is_listed, unsynced)))
            self.files.is_renamed |= is_renamed
            raise

        def synced() -> None:
            # The log is durable now, so no power loss brings back a record that needs these paths.
            for path in replaced:
                self.files.replaced.remove(path)
                if not self._is_ancestor(path):
                    self.files.remove(path)
            for container in named_later:
                if container in self.files.named_later:
                    self.files.name_whole(container, container.checksum)

        return synced

    def _is_listed(self, container: Container) -> bool:
        return container in self._of.get(container.inode, ())

    async def ancestor(self, inode: int, before: Attributes) -> str:
        """The path in the cache directory of a file's contents at ``before``; empty: not stored."""
        if self.ancestors is None:
            return ""
        version = before.data_version
        if not before.size:
            self.ancestors.copy(inode, version, b"")
        # It stays a container until this mount has synced the log that replaced it.
        live = [container.path for container in self._of.get(inode, ()) if not container.changed]
        for path in live + self.files.replaced:
            parts = parts_of(path)
            if len(parts) == len(Whole._fields) and parts[:2] == [inode, version]:
                await self.ancestors.copy_file(path, Ancestor(*parts[: len(Ancestor._fields)]))
                break
        return await self.ancestors.find(inode, version)

    def _is_ancestor(self, path: str) -> bool:
        """Move a replaced container to the ancestors if a change is based on it. Return whether it
        was moved."""
        parts = parts_of(path)
        if self.ancestors is None or len(parts) != len(Whole._fields):
            return False
        base = Ancestor(*parts[: len(Ancestor._fields)])
        is_being_changed = any(new.version == base.version for new in self.changed(base.inode))
        if not is_being_changed and not self.ancestors.is_based_on(base.inode, base.version):
            return False
        return self.ancestors.take(path, base)

    async def _sync(self, container: Container) -> None:
        self.enter(container)
        try:
            await container.sync()
        except TideError:
            # After a failure, a plain retry could succeed without writing the lost pages.
            await container.write_again()
            raise
        finally:
            self.leave(container)

    # --- takeover

    def by_path(self) -> dict[str, Container]:
        """All containers that can be opened, oldest first for each file."""
        return {
            container.path: container
            for containers in self._of.values()
            for container in containers
        }

    def export(self, in_use: Iterable[Container]) -> StoreRecord:
        """The containers that can be opened or are ``in_use``, without incomplete downloads."""
        listed = self.by_path()
        listed = {
            container.path: container for container in in_use if container.path not in listed
        } | listed

        def paths(containers: Iterable[Container]) -> list[str]:
            return [container.path for container in containers if container.path in listed]

        return StoreRecord(
            [container.export() for container in listed.values()],
            self.files.number,
            paths([*self._idle, *self._earlier]),
            paths(self._unsent),
            paths(self._unsynced),
            paths(self.files.named_later),
            paths(self._broken),
            {
                container.path: reason
                for container, reason in self._abandoned.items()
                if container.path in listed
            },
            self.files.replaced,
            self.files.unsynced_quarantined,
        )

    def inherit(self, record: StoreRecord) -> None:
        """Adopt the containers of a predecessor, in place of ``find_all``."""
        listed = {entry.path: inherited_container(self, entry) for entry in record.containers}
        for container in listed.values():
            self._of.setdefault(container.inode, []).append(container)
            self.bytes += container.data.bytes
            if container.changed:
                self._changed[container] = None
            else:
                self.by_size.add(container)
        for path in record.idle:
            self._idle.add(listed[path])
        self._unsent = {listed[path]: None for path in record.unsent}
        self._unsynced = {listed[path]: None for path in record.unsynced}
        self.files.named_later = {listed[path]: None for path in record.named_later}
        self._broken = {listed[path] for path in record.broken}
        self._abandoned = {listed[path]: reason for path, reason in record.abandoned.items()}
        self.files.replaced = record.replaced
        self.files.unsynced_quarantined = record.unsynced_quarantined
        self.files.number, self.files.is_renamed = record.number, True

    def take_directory(self) -> None:
        """After the commit of a takeover, clean up after the predecessor's background tasks."""
        listed = self.by_path()
        for name in self._disk.names(DIRECTORY):
            path = f"{DIRECTORY}/{name}"
            is_used = path in listed or path in self.files.replaced or path == HOARD_MARK
            if path.startswith(NEW) and not is_used:
                self.files.remove(path)
        for container in listed.values():
            if container in self._idle and self.newest(container.inode) is not container:
                self._supersede(container, later=self.is_offline())
            elif container in self._of.get(container.inode, ()):  # else it was just evicted
                self.review(container)
        self.account(0)

    # --- restart

    def resume(self, container: Container) -> None:
        """Make a container that is ``left`` the newest one of its file, with its changes."""
        self.left.remove(container)
        self.mark_dirty(container)
        self.prefer(container)

    def find_all(self) -> None:
        """Find the containers of an earlier mount."""
        for name in self._disk.names(DIRECTORY):
            if f"{DIRECTORY}/{name}" == HOARD_MARK and self.offline is not None:
                continue
            container = self.files.load(self, f"{DIRECTORY}/{name}")
            if container is None:
                continue
            self.bytes += container.data.bytes
            if container.changed:
                self.left.append(container)
            else:
                self._of.setdefault(container.inode, []).append(container)
                self._idle.add(container)
                self.by_size.add(container)
        for containers in self._of.values():
            containers.sort(key=lambda container: container.version)
        for container in list(self._idle):
            if self.newest(container.inode) is not container and not is_local_only(container):
                self._supersede(container, later=self.ancestors is not None)
            elif self._is_pinned(container.inode):
                self._idle.discard(container)
        self.account(0)
