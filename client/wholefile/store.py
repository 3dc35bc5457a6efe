"""The containers of one mount: which are kept, and which are found after a restart.

    identity   text: the cluster of the containers; written last when a directory is initialized
    c/         the containers, see `client/wholefile/container.py`
    aside/     changes that were synced and could not be published: for people to look at
    base/      what files had before they were changed without servers, see `ancestors.py`

Containers that are open, changed or hoarded stay. The others are deleted when there are too many,
or too many bytes, the least recently used first. A file may have several containers, because each
open file keeps the version that it has opened. The *newest* one is for the next open(2).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from itertools import count
from typing import NamedTuple

import trio

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import KIB, MIB
from ...fs.ports.disk import Disk, File
from ...fs.ports.replace_file import replace_file
from ..coda.contents.ancestors import Ancestor, Ancestors
from ..coda.disconnected.records import LOCAL_VERSIONS
from .container import Container, checksum_of, checksum_read
from .delta.by_size import BySize
from .idle import NO_HOARD, Hoarded, Idle

log = logging.getLogger(__name__)

COUNT_MAX = 131_072
"""The limit for containers that are neither open nor hoarded. Each takes about 1 KB of memory."""

FORMAT = "TideFS cache 1"
DIRECTORY, ASIDE, IDENTITY = "c", "aside", "identity"
_NEW, _KEPT, _OPEN = f"{DIRECTORY}/new", f"{DIRECTORY}/kept", f"{DIRECTORY}/open"

_ASIDE_NAME = "inode-"

FREE_BYTES = 16 * MIB
"""While no server answers, applications cannot fill the disk more than that: names and the log of
changes need room, too. On a small disk it is 1/32."""
SPACE_BYTES = 4 * MIB
SYNCED_AT_ONCE = 8
SMALL_BYTES = 256 * KIB


class Whole(NamedTuple):
    """The parts of the name of a complete container."""

    inode: int
    version: int
    size: int
    checksum: int
    number: int
    """Unique, so that no two containers have the same path."""


class Containers:
    """All containers of a mount. Made by ``open_containers``."""

    def __init__(
        self,
        disk: Disk,
        capacity_bytes: int,
        count_max: int = COUNT_MAX,
        is_pinned: Callable[[int], bool] = lambda inode: False,
        ancestors: Ancestors | None = None,
        hoard: Hoarded = NO_HOARD,
    ) -> None:
        """``is_pinned``: whether a file must stay here whatever room it takes. ``ancestors``: of a
        mount that works without servers. ``hoard``: applies until ``hoard_changed``."""
        self.ancestors = ancestors
        self._disk = disk
        self._is_pinned = is_pinned
        self.capacity_bytes = capacity_bytes
        self._count_max = count_max
        self.bytes = 0
        self._of: dict[int, list[Container]] = {}
        """By inode; the newest is the last."""
        self._idle = Idle(hoard)
        self.by_size = BySize()
        self._changed: dict[Container, None] = {}
        self._number = 0
        self._unsent: dict[Container, None] = {}
        self.is_cut_off: Callable[[], bool] = _no
        """Whether no server gets what is written now."""
        self.reserve: Callable[[], None] = _nothing
        """Called before a container is changed: NO_SPACE if there is no room in the log."""
        self.sync_log: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """Brings the log to stable storage."""
        self.damaged: Callable[[Container, str], None] = _untold
        """Called when bytes that only this machine has are damaged: they are kept at this path."""
        self.outdated: Callable[[Container, str], None] = _untold
        """The same for what was synced, and is of an older version than the servers have."""
        self.refused: Callable[[Container, str, str], None] = _log_refused
        """The same for what was synced, and could not be published; with the reason."""
        self._abandoned: dict[Container, str] = {}
        """Such containers, with the reason, as long as they are open."""
        self.checked: Callable[[], None] = _nothing
        """Called when everything was checked once that only this machine has."""
        self._broken: set[Container] = set()
        """Those that are damaged, as long as they are open."""
        self._unsynced: dict[Container, None] = {}
        """Those with bytes that only this machine has, which may not be on stable storage."""
        self.rebased: Callable[[Container, int], None] = lambda container, size: None
        """Called when the servers have got so many bytes of a container that is being changed."""
        self._set_aside: list[str] = []
        """Files for people that may not be on stable storage."""
        self._is_renamed = False
        """Whether names in the directory may not be on stable storage."""
        self._replaced: list[str] = []
        """Paths to remove once the log that made them needless is on stable storage."""
        self._named_later: dict[Container, None] = {}
        """Containers that the servers have got. The log of changes refers to them by the names from
        before, until it is on stable storage that they are sent."""
        self._unwatched_bytes = 0
        """So much may be written before the free room on the disk is looked at."""
        self.left: list[Container] = []
        """Containers that were synced, and not published before the last mount ended. They are
        published before they can be opened, or set aside."""

    # --- as a Room for each of them

    def open(self, path: str) -> File:
        return self._disk.open(path, create=path.startswith(_NEW))

    def takes(self, new_bytes: int) -> None:
        self.bytes += new_bytes
        if self.is_cut_off():
            return  # what is deleted cannot be fetched again; see ``is_full``
        while victim := self._idle.victim(0 if self._is_over_capacity else self._count_max):
            self.drop(victim)

    @property
    def _is_over_capacity(self) -> bool:
        return self.bytes > self.capacity_bytes

    def is_full(self, new_bytes: int) -> None:
        if self.is_cut_off():  # what is deleted cannot be fetched again
            self.make_space(new_bytes)
        else:
            self.clear()

    def clear(self) -> None:
        """Delete everything that is not needed."""
        while victim := self._idle.victim():
            self.drop(victim)

    def make_space(self, new_bytes: int = SPACE_BYTES) -> bool:
        """Delete so many bytes that are not needed, if there are any; whether there were."""
        end = self.bytes - new_bytes
        existed = self._idle.victim() is not None
        while self.bytes > end and (victim := self._idle.victim()):
            self.drop(victim)
        return existed or (self.ancestors is not None and self.ancestors.clear())

    @property
    def may_make_space_later(self) -> bool:
        """Whether files wait to be deleted until the log is on stable storage."""
        return bool(self._replaced)

    async def make_space_later(self) -> bool:
        """Delete them; whether there were any. As ext4 commits its journal when it is full."""
        if not self._replaced:
            return False
        await self.sync_log()
        return True

    def differs(self, container: Container) -> None:
        self._changed[container] = None

    def admit(self, container: Container, new_bytes: int) -> None:
        if not self.is_cut_off():
            return
        if not container.changed:
            self.reserve()
            self.keeps_ancestor(container)
        if not container.kept:
            self.protect(container)  # what is written is nowhere else
        self._unwatched_bytes -= new_bytes
        if self._unwatched_bytes < 0:
            self._watch(new_bytes)

    def keeps_ancestor(self, container: Container) -> bool:
        """A container is about to be changed in place: keep its bytes, if that makes sense. False:
        they must be read from the device, see ``read_ancestor``."""
        if container.changed or self.ancestors is None or not self.is_cut_off():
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
        """The same for bytes that are not in the page cache."""
        if self.ancestors is not None and not self.keeps_ancestor(container):
            self._unwatched_bytes -= container.size
            parts = _parts(container.path)[: len(Ancestor._fields)]
            await self.ancestors.copy_file(container.path, Ancestor(*parts))

    def _watch(self, new_bytes: int) -> None:
        """NO_SPACE if these bytes leave too little on the disk."""
        while True:
            total_bytes, free_bytes = self._disk.space()
            left_bytes = free_bytes - new_bytes - min(FREE_BYTES, total_bytes // 32)
            if left_bytes >= 0:
                self._unwatched_bytes = min(left_bytes // 2, FREE_BYTES)
                return
            if not self.make_space(-left_bytes):
                raise TideError(
                    Code.NO_SPACE,
                    "the disk of the cache folder is full, and no server can take what is written",
                )

    def hoard_changed(self, hoard: Hoarded) -> None:
        """From now on these containers are exempt from eviction, and no others."""
        self._idle.hoard_changed(hoard)

    # --- finding

    def newest(self, inode: int) -> Container | None:
        """The container for the next open(2), if there is one."""
        found = self._of.get(inode)
        return found[-1] if found else None

    def is_old_open(self, inode: int, version: int) -> bool:
        """Whether the file is open with other content than the next open(2) gets, if the servers
        have it at ``version``."""
        found = self._of.get(inode)
        if not found:
            return False
        newest = found[-1]
        is_right = newest.changed or newest.version == version
        return any(one.openings for one in (found[:-1] if is_right else found))

    def changed(self, inode: int) -> list[Container]:
        """The containers of a file that were changed."""
        return [container for container in self._of.get(inode, ()) if container.changed]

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

    # --- their lives

    def make(self, inode: int, version: int) -> Container:
        """Make an empty container. It counts as open, and is the newest only after ``prefer``."""
        self._number += 1
        container = Container(self, inode, version, 0, f"{_NEW}.{self._number:x}")
        container.openings = 1
        return container

    def enter(self, container: Container) -> None:
        """Count one opening more."""
        container.openings += 1
        self._idle.discard(container)

    def leave(self, container: Container) -> None:
        """Count one opening less. Old versions that nobody has open are deleted."""
        container.openings -= 1
        if container.openings or container.changed:
            return
        if container not in self._unsynced or container.size <= SMALL_BYTES:
            container.close()  # otherwise ``sync`` does
        if container in self._broken:
            self._broken.discard(container)
            self.damaged(container, self.set_aside(container))
            return
        if (reason := self._abandoned.get(container)) is not None:
            self.refused(container, self.set_aside(container), reason)
            return
        is_of_use = container.version > 0 and (container.verified or is_only_here(container))
        if not is_of_use or self.newest(container.inode) is not container:
            self.drop(container, later=is_of_use and self.is_cut_off())
        elif not self._is_pinned(container.inode):
            self._idle.add(container)
            self.takes(0)

    def shelve(self, container: Container) -> None:
        """Close an incomplete container, and keep it until its space is needed."""
        container.openings -= 1
        container.close()
        self._idle.add(container)
        self.takes(0)

    def review(self, container: Container) -> None:
        """The file may not be pinned any more."""
        if not container.openings and container not in self._idle:
            self.enter(container)
            self.leave(container)

    def prefer(self, container: Container) -> None:
        """Make this the newest container of its file."""
        found = self._of.setdefault(container.inode, [])
        if found and found[-1] is container:
            return
        if container in found:
            found.remove(container)
        needless = [one for one in found if not one.openings and not one.changed]
        found.append(container)
        for other in needless:
            self.drop(other, later=self.is_cut_off() or is_only_here(container))

    def use_once(self, container: Container) -> None:
        """A container has bytes of several versions, for one open(2). It does not replace a hoarded
        version, which is still needed offline."""
        self.settle(container, 0, None)
        newest = self.newest(container.inode)
        if newest is not None and self._idle.hoard.protects(newest):
            self._of[container.inode].insert(0, container)
        else:
            self.prefer(container)

    def learn(self, inode: int, version: int, size: int, content: Buffer) -> None:
        """Keep this as the content of a file at this data version. Zeros follow it up to
        ``size``."""
        newest = self.newest(inode)
        if newest is not None and (newest.changed or newest.version == version):
            return
        if newest is not None and is_only_here(newest):
            return
        container = self.make(inode, version)
        self.prefer(container)
        if content:
            container.put(0, [content])
        container.resize(size)
        self.settle(container, version, checksum_of(0, [content]) if content else 0)
        self.leave(container)

    def outdate(self, inode: int) -> None:
        """The newest container may be out of date: only those who have it open go on using it."""
        newest = self.newest(inode)
        if newest is not None and not newest.changed and not is_only_here(newest):
            self.settle(newest, 0, None)

    def lose_changes(self, inode: int) -> None:
        """Never publish what was written to the file."""
        for container in self.changed(inode):
            self.abandon(container, "this mount has lost its lock on the file")

    def abandon(self, container: Container, reason: str) -> None:
        """Give up publishing the changes of a container. If they were synced, it is set aside at
        its last close, unless a later write gets it published."""
        if container.kept:
            self._abandoned[container] = reason
        self.enter(container)
        self.settle(container, 0, None)
        self.leave(container)

    def settle(self, container: Container, version: int, checksum: int | None) -> None:
        """A container has the bytes that the servers have at ``version``; 0: at no version, so only
        those who have it open use it. Without a checksum it is not found again after a restart."""
        self._unsent.pop(container, None)
        self._changed.pop(container, None)
        self._unsynced.pop(container, None)
        if version:
            self._abandoned.pop(container, None)
        is_sent = is_only_here(container) and 0 < version < LOCAL_VERSIONS
        keeps_name = is_sent and is_named_whole(container) and checksum == container.checksum
        container.version, container.version_size = version, container.size
        if is_only_here(container):
            self._unsynced[container] = None
        container.changed = container.kept = False
        self.by_size.add(container)
        if checksum is not None and container.is_named_by(checksum):
            container.checksum = checksum
            if keeps_name:
                self._named_later[container] = None
            else:
                self._name_whole(container, checksum)
        elif not container.path.startswith(_NEW) and container not in self._abandoned:
            self._number += 1
            self._rename(container, f"{_NEW}.{self._number:x}")

    def _name_whole(self, container: Container, checksum: int) -> None:
        self._number += 1
        parts = container.inode, container.version, container.size, checksum, self._number
        self._rename(container, _path(f"{DIRECTORY}/", parts))

    def settle_unsent(self, container: Container, version: int, checksum: int) -> None:
        """A container has the bytes that the servers will have at ``version`` when the modification
        log is sent. Until then its name must not say so: the servers may get other bytes at that
        version."""
        self.settle(container, version, None)
        container.checksum = checksum
        self._unsent[container] = None

    def unsent(self) -> list[Container]:
        """The containers of which that is so."""
        return list(self._unsent)

    def sent(self, container: Container) -> None:
        """The servers have the bytes of such a container."""
        if container in self._unsent and not container.changed:
            self.settle(container, container.version, container.checksum)

    def rebase(self, container: Container, attributes: Attributes) -> None:
        """The servers have got a container that is being changed, at this version and size."""
        container.version, container.version_size = attributes.data_version, attributes.size
        if container.kept:
            container.kept = False
            self.protect(container, synced=was_synced(container))  # its name says the version
        self.rebased(container, attributes.size)

    async def keep(self, container: Container) -> None:
        """Sync a container, and name it so that it is found after a restart."""
        await container.sync()
        if not was_synced(container):
            container.kept = False
            self.protect(container, synced=True)
            await self._disk.sync_directory(DIRECTORY)

    async def keep_open(self) -> None:
        """Do so, once, with everything that is being written without servers, while it is written.
        After a power cut such a file has what was written by then, and some of what came later."""
        unsynced = [one for one in self._changed if one.kept and not was_synced(one)]
        for container in unsynced:
            if container not in self._changed:
                continue  # it was closed while others were synced
            path = container.path
            self.enter(container)
            try:
                await container.sync()
            finally:
                self.leave(container)
            if container in self._changed and container.path == path:
                container.kept = False
                self.protect(container, synced=True)
        if unsynced:
            await self._disk.sync_directory(DIRECTORY)

    def protect(self, container: Container, *, synced: bool = False) -> None:
        """Name it so that it is found after the end of this process. ``synced``: the name says that
        it can be used after the end of the machine, too."""
        if not container.kept:
            self._number += 1
            parts = container.inode, container.version, self._number
            self._rename(container, _path(f"{_KEPT if synced else _OPEN}.", parts))
            container.kept = True

    def unprotect(self, container: Container) -> None:
        """Its file has no name any more: after the end of this process nobody can open it."""
        if container.kept:
            self._number += 1
            self._rename(container, f"{_NEW}.{self._number:x}")
            container.kept = False

    def drop(self, container: Container, *, later: bool = False) -> None:
        """Delete a container, with its changes. ``later``: when the log that says so is on stable
        storage. That is always so for bytes that only this machine has."""
        is_named_later = container in self._named_later
        self._detach(container)
        if later or is_only_here(container) or is_named_later:
            self._replaced.append(container.path)
        else:
            self._remove(container.path)

    def _detach(self, container: Container) -> None:
        """Nobody can open it any more."""
        self._unsynced.pop(container, None)
        self._broken.discard(container)
        self._abandoned.pop(container, None)
        self.by_size.discard(container)
        self._idle.discard(container)
        self._unsent.pop(container, None)
        self._changed.pop(container, None)
        self._named_later.pop(container, None)
        found = self._of.get(container.inode, [])
        if container in found:
            found.remove(container)
        if not found:
            self._of.pop(container.inode, None)
        container.close()
        self.bytes -= container.data.bytes
        container.data.clear()
        if container.when_gone is not None:
            container.when_gone(container)

    def set_aside(self, container: Container) -> str:
        """Keep a container only for people to look at; its new path in the directory."""
        self._detach(container)
        path = _free_aside(self._disk, container.inode)
        self._rename(container, path)
        self._set_aside.append(path)
        return path

    def kept_aside(self) -> list[str]:
        """The paths of all containers that were set aside, and of nothing else there."""
        names = self._disk.names(ASIDE) if self._disk.exists(ASIDE) else []
        return [f"{ASIDE}/{name}" for name in names if name.startswith(_ASIDE_NAME)]

    def give_away(self, container: Container) -> str:
        """The same for a container that could be opened."""
        self._idle.discard(container)
        self._unsent.pop(container, None)
        self._changed.pop(container, None)
        found = self._of.get(container.inode, [])
        if container in found:
            found.remove(container)
        if not found:
            self._of.pop(container.inode, None)
        container.close()
        return self.set_aside(container)

    def forget(self, inode: int, *, keeps_basis: bool = False) -> None:
        """The file was removed: delete the containers that nobody has open. ``keeps_basis``:
        another client may have replaced it, so a large one stays for the fetch of its successor."""
        for container in list(self._of.get(inode, ())):
            if keeps_basis and container in self._idle and not is_only_here(container):
                for needless in self.by_size.retire(container, self.capacity_bytes):
                    if needless in self._idle:
                        self.drop(needless, later=self.is_cut_off())
            elif not container.openings and not container.changed:
                self.drop(container, later=self.is_cut_off())

    async def verify(self, container: Container) -> bool:
        """Whether a container has the checksum in its name. (The machine may have stopped before
        all of it was on the disk, or while it was changed.) If not, it is deleted when it is
        closed, or kept aside if no server has it."""
        try:
            container.verified = await checksum_read(container) == container.checksum
        except TideError as error:
            log.info("a cached file is given up: %s", error)
        if not container.verified and is_only_here(container):
            self._broken.add(container)
        return container.verified

    # --- bytes that only this machine has

    def only_here(self) -> list[Container]:
        """All complete containers with such bytes."""
        found = (one for containers in self._of.values() for one in containers)
        return [one for one in found if is_only_here(one) and not one.changed]

    def has(self, inode: int, version: int) -> bool:
        """Whether there are bytes of this version."""
        return any(one.version == version and not one.changed for one in self._of.get(inode, ()))

    def may_be_unsynced(self, inode: int) -> None:
        """An earlier process has stored the file, and may not have synced it."""
        newest = self.newest(inode)
        if newest is not None and is_only_here(newest):
            self._unsynced[newest] = None

    def sync_with_log(self, inode: int) -> None:
        """Logged changes are useless without this cached file, so the next sync includes it."""
        newest = self.newest(inode)
        if newest is not None and not newest.changed:
            self._unsynced[newest] = None

    async def sync(self) -> Callable[[], None]:
        """Implements ``Contents``, to which the log of changes refers."""
        await self._sync_aside()
        replaced, named_later = list(self._replaced), list(self._named_later)
        unsynced, self._unsynced = self._unsynced, {}
        is_renamed, self._is_renamed = self._is_renamed or bool(unsynced), False
        left = iter(list(unsynced))
        failures: list[TideError] = []

        async def work() -> None:
            for container in left:
                try:
                    await self._sync(container)
                except TideError as error:
                    failures.append(error)
                    self._unsynced[container] = None

        async with trio.open_nursery() as nursery:
            for _ in range(min(len(unsynced), SYNCED_AT_ONCE)):
                nursery.start_soon(work)
        if failures:
            self._is_renamed = True
            raise failures[0]
        if is_renamed:  # else a name could be that of an older version than the log knows
            await self._sync_names()

        def synced() -> None:
            for path in replaced:
                self._replaced.remove(path)
                if not self._is_ancestor(path):
                    self._remove(path)
            for container in named_later:
                if container in self._named_later and container.checksum is not None:
                    self._name_whole(container, container.checksum)

        return synced

    async def _sync_aside(self) -> None:
        """The list of conflicts names these files."""
        if not self._set_aside:
            return
        paths = list(self._set_aside)
        for path in paths:
            if self._disk.exists(path):
                file = self._disk.open(path)
                try:
                    await file.sync()
                finally:
                    file.close()
        for directory in (ASIDE, ""):  # it may be new
            await self._disk.sync_directory(directory)
        del self._set_aside[: len(paths)]

    async def _sync_names(self) -> None:
        try:
            await self._disk.sync_directory(DIRECTORY)
        except TideError:
            self._is_renamed = True
            raise

    async def ancestor(self, inode: int, before: Attributes) -> str:
        """Where the bytes are that a file had, in the directory of the cache; empty: nowhere."""
        if self.ancestors is None:
            return ""
        version = before.data_version
        if not before.size:
            self.ancestors.copy(inode, version, b"")
        # It stays a container until the log that has replaced it is synced, by the same mount.
        live = [one.path for one in self._of.get(inode, ()) if not one.changed]
        for path in live + self._replaced:
            parts = _parts(path)
            if len(parts) == len(Whole._fields) and parts[:2] == [inode, version]:
                await self.ancestors.copy_file(path, Ancestor(*parts[: len(Ancestor._fields)]))
                break
        return await self.ancestors.find(inode, version)

    def _is_ancestor(self, path: str) -> bool:
        """Whether a replaced container is kept because of what has replaced it."""
        parts = _parts(path)
        if self.ancestors is None or len(parts) != len(Whole._fields):
            return False
        one = Ancestor(*parts[: len(Ancestor._fields)])
        is_being_changed = any(new.version == one.version for new in self.changed(one.inode))
        if not is_being_changed and not self.ancestors.is_based_on(one.inode, one.version):
            return False
        return self.ancestors.take(path, one)

    async def _sync(self, container: Container) -> None:
        self.enter(container)
        try:
            await container.sync()
        except TideError:
            await container.write_again()
            raise
        finally:
            self.leave(container)

    # --- the directory

    def _rename(self, container: Container, path: str) -> None:
        if container.file is None and container.path.startswith(_NEW):
            self.open(container.path).close()  # the file of an empty container does not exist yet
        self._disk.rename(container.path, path)
        container.path = path
        self._named_later.pop(container, None)
        self._is_renamed = True

    def _remove(self, path: str) -> None:
        self._is_renamed = True
        try:
            self._disk.remove(path)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                log.warning("a cached file stays: %s", error)

    def find_all(self) -> None:
        """Find the containers of an earlier mount."""
        for name in self._disk.names(DIRECTORY):
            container = self._found(f"{DIRECTORY}/{name}")
            if container is None:
                continue
            self.bytes += container.data.bytes
            if container.changed:
                self.left.append(container)
            else:
                self._of.setdefault(container.inode, []).append(container)
                self._idle.add(container)
                self.by_size.add(container)
        for found in self._of.values():
            found.sort(key=lambda one: one.version)
        for container in list(self._idle):
            if self.newest(container.inode) is not container and not is_only_here(container):
                self.drop(container, later=self.ancestors is not None)
            elif self._is_pinned(container.inode):
                self._idle.discard(container)
        self.takes(0)

    def _found(self, path: str) -> Container | None:
        """The container with this path; None: there was nothing of use, and it is deleted."""
        parts = _parts(path)
        if len(parts) == len(Whole._fields):
            whole = Whole(*parts)
            container = Container(self, whole.inode, whole.version, whole.size, path)
            container.checksum = whole.checksum
            # An empty file is opened without waiting, so also without ``verify``.
            container.verified = not whole.size and not _size(self._disk, path)
        elif len(parts) == 3 and path.startswith((_KEPT, _OPEN)):
            inode, version, _ = parts
            container = Container(self, inode, version, _size(self._disk, path), path)
            container.changed = container.kept = True
        else:
            self._remove(path)
            return None
        self._number = max(self._number, parts[-1])
        container.find_data(is_changed=container.changed)
        return container


def versions_in(disk: Disk) -> dict[tuple[int, int], Container]:
    """All complete containers in the directory, by inode and data version, to look at them."""
    found = {}
    space = Containers(disk, 0)
    for name in disk.names(DIRECTORY) if disk.exists(DIRECTORY) else ():
        path = f"{DIRECTORY}/{name}"
        parts = _parts(path)
        if len(parts) == len(Whole._fields):
            inode, version, size, checksum, _ = parts
            container = Container(space, inode, version, size, path)
            container.checksum = checksum
            container.find_data()
            found[inode, version] = container
    return found


def is_only_here(container: Container) -> bool:
    """Whether no server has the bytes from which it was made."""
    return container.version > LOCAL_VERSIONS


def was_synced(container: Container) -> bool:
    """Whether a container that was changed has a name that says so: later writes may not be."""
    return container.path.startswith(_KEPT)


def is_named_whole(container: Container) -> bool:
    """Whether its name has the checksum of its bytes."""
    return not container.changed and len(_parts(container.path)) == len(Whole._fields)


def _no() -> bool:
    return False


def _nothing() -> None:
    pass


def _untold(container: Container, path: str) -> None:
    pass


def _log_refused(container: Container, path: str, reason: str) -> None:
    text = "inode %d: synced writes could not be published (%s); they are in the cache, as %s"
    log.warning(text, container.inode, reason, path)


def _path(start: str, parts: Iterable[int]) -> str:
    return start + ".".join(f"{part:x}" for part in parts)


def _parts(path: str) -> list[int]:
    """The numbers in a path; none if ``_path`` has not made it."""
    text = path.removeprefix(f"{_KEPT}.").removeprefix(f"{_OPEN}.").removeprefix(f"{DIRECTORY}/")
    try:
        return [int(part, 16) for part in text.split(".")]
    except ValueError:
        return []


def _size(disk: Disk, path: str) -> int:
    file = disk.open(path)
    try:
        return file.size()
    finally:
        file.close()


def _free_aside(disk: Disk, inode: int) -> str:
    disk.make_directory(ASIDE)
    paths = (f"{ASIDE}/{_ASIDE_NAME}{inode}.{number}" for number in count(1))
    return next(path for path in paths if not disk.exists(path))


async def open_containers(
    disk: Disk,
    cluster: str,
    capacity_bytes: int,
    is_pinned: Callable[[int], bool] = lambda inode: False,
    ancestors: Ancestors | None = None,
    hoard: Hoarded = NO_HOARD,
) -> Containers:
    """The containers in the directory, if they are of this cluster; otherwise the directory is
    initialized."""
    identity = f"{FORMAT}\n{cluster}\n".encode()
    if await _read(disk, IDENTITY) != identity:
        await _begin(disk, identity)
    containers = Containers(disk, capacity_bytes, COUNT_MAX, is_pinned, ancestors, hoard)
    containers.find_all()
    return containers


async def cluster_of(disk: Disk) -> str:
    """The id of the cluster whose files are in the directory; empty: of none."""
    lines = (await _read(disk, IDENTITY)).decode(errors="replace").splitlines()
    return lines[1] if len(lines) == 2 and lines[0] == FORMAT else ""


async def _begin(disk: Disk, identity: Buffer) -> None:
    """Initialize a directory that is new, damaged, or of another cluster. Bytes in it that no
    server has are set aside."""
    for name in disk.names(DIRECTORY) if disk.exists(DIRECTORY) else ():
        path = f"{DIRECTORY}/{name}"
        parts = _parts(path)
        is_changed = path.startswith((_KEPT, _OPEN))
        if parts and (is_changed or (len(parts) > 1 and parts[1] > LOCAL_VERSIONS)):
            aside = _free_aside(disk, parts[0])
            disk.rename(path, aside)
            log.warning("what was written to a file of another cluster is kept as %s", aside)
    for path in (IDENTITY, DIRECTORY):
        if disk.exists(path):
            disk.remove(path)
    disk.make_directory(DIRECTORY)
    await replace_file(disk, IDENTITY, [identity])


async def _read(disk: Disk, path: str) -> bytes:
    try:
        file = disk.open(path)
    except TideError:
        return b""
    try:
        return await file.read(0, file.size())
    finally:
        file.close()
