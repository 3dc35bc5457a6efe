"""Session semantics (Howard et al. 1988): an open file keeps the contents that it was opened with.

A file has one current *container* on a mount, with all its data (`container.py`). Every open, write
and truncation uses it, so one mount behaves as a local disk. A close publishes the changes
atomically. Only a version of another client gets a second container, so that client never changes a
file under its readers.

The lease (`client/vfs/leases.py`) is AFS's callback: while it lasts, a container of the leased
version is opened without a request.

A container that was only appended to is published soon, as an append (`unsent_appends.py`). With
``-o append=close``, O_APPEND only chooses the offset: no handle is an appender.

Locks are consistency points, as in every mode. Earlier writes are published, and the next holder of
the lock sees the newest version through the handle with which it locked.
"""

import os
from collections.abc import Awaitable

import trio

from ...fs.errors import TideError
from ...fs.limits import WRITE_BACK_MS
from ...fs.messages.locks import LockAnswer
from ..file_io.file import File
from ..servers.future import settled
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.core import Core
from ..vfs.interface import NewAttributes, OpenedFile
from ..vfs.open_files import OpenFile
from ..vfs.paged_files import PagedFiles
from .appends import Appends
from .closing import Closing
from .container import Container, copy_into
from .copies import Copies
from .edits import ContainerEdits
from .open_container import OpenContainer, has_copy
from .publish import Publisher
from .recovery import Recovery
from .whole_attributes import WholeAttributes
from .whole_io import WholeIo

FOR_HOARD = os.O_PATH
"""The flag of an open that only fills the cache. No program's open has it: with O_PATH, the kernel
does not call the file system (``do_dentry_open`` in fs/open.c)."""


class WholeFiles:
    """Implements ``FileContents``: opens, locks and the tasks of the mount."""

    def __init__(self, core: Core, pages: PagedFiles, copies: Copies, publisher: Publisher) -> None:
        self.containers = self._containers = containers = copies.containers
        self.publisher = publisher
        self.appends = Appends(core, copies, publisher)
        self.recovery = self._recovery = Recovery(core, containers, copies.fetcher, publisher)
        self._closing = Closing(core, containers, publisher, self.recovery)
        self._edits = ContainerEdits(core, containers)
        attributes = WholeAttributes(
            core, pages, copies, publisher, self.appends, self.recovery, self._edits
        )
        self.getattr = attributes.getattr
        self.setattr = attributes.setattr
        self._truncate_by_name = attributes.truncate_by_name
        self.io = self.ranges = WholeIo(
            core, pages, copies, publisher, self.appends, self._closing, self._edits, attributes
        )
        self._index = containers.index
        self._pages = pages
        self._copies = copies
        self._bypassing = copies.bypassing
        self._fetcher = copies.fetcher
        self._unsent_appends = containers.unsent_appends
        self._clock = core.clock
        self._kernel = core.kernel
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._open_files = core.open_files
        self._privileges = core.privileges
        self._leases = core.leases
        self._prefetch = core.content_prefetch
        self._changes = core.changes
        self.appender_flag = os.O_APPEND if core.merges_appends else 0
        """The flag that makes a handle an *appender*, and its writes appends; 0: none does."""

    # --- open

    def open(
        self, file: File, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[OpenedFile]:
        empties = bool(flags & os.O_TRUNC)
        kills = empties and kill_privileges and self._privileges.may_exist(file.inode)
        if (
            kills
            or self._recovery.is_pending(file.inode)
            or not self._bypassing.is_none(file.inode)
        ):
            return self._open_later(file, flags, kills=kills)
        if empties:
            if flags & self.appender_flag or self._fetcher.shared(file) is not None:
                return self._open_later(file, flags)
            return self._begin(file, self._fetcher.blank(file), flags)
        if not self._needs_copy(flags):
            return self._begin(file, None, flags)
        return self._open_current(file, flags)

    def _open_current(self, file: File, flags: int) -> MaybeAwaitable[OpenedFile]:
        container = self._fetcher.find(file)
        if self._needs_servers(file, container):
            return self._open_later(file, flags)
        if container is None:
            return self._begin(file, self._fetcher.new(file), flags)
        self._containers.enter(container)
        if file.inode in self._prefetch.unused:
            self._prefetch.hit(file.inode)
        return self._begin(file, container, flags)

    def _needs_copy(self, flags: int) -> bool:
        only_appends = flags & (os.O_ACCMODE | self.appender_flag) == os.O_WRONLY | os.O_APPEND
        return not only_appends or self.publisher.needs_copies

    def _needs_servers(self, file: File, found: Container | None) -> bool:
        """Whether an open(2) must fetch the file, or send local appends because other clients may
        have appended too."""
        if found is None:
            return bool(file.size or file.modified)
        return self._unsent_appends.of(found) is not None and self.publisher.sends_appends

    async def _open_later(self, file: File, flags: int, *, kills: bool = False) -> OpenedFile:
        container = None
        empties = bool(flags & os.O_TRUNC)
        try:
            await self._recovery.ended(file.inode)
            if kills:
                await self._privileges.kill(file.inode)
            if empties and flags & self.appender_flag:  # see ``WholeAttributes._truncate_log``
                await self._truncate_by_name(file.inode, NewAttributes(size=0), 0)
                flags = flags & ~os.O_TRUNC
                empties = False
            if self._unsent_appends and not empties:
                await self.appends.send(file)
            # The hoard wants only the files on its list.
            if not flags & (os.O_ACCMODE | os.O_TRUNC | FOR_HOARD):
                await settled(self._prefetch.missed(file.inode))
            if empties or self._needs_copy(flags):
                container = await self._copies.container_for(file, empties=empties)
            if empties and container is not None:
                await self._edits.wait_truncatable(container, 0)
        except BaseException:
            self._undo_open(file, container)
            raise
        return self._begin(file, container, flags)

    def _undo_open(self, file: File, container: Container | None) -> None:
        if container is not None:
            self._containers.leave(container)
        self._open_files.released(file)

    def _begin(self, file: File, container: Container | None, flags: int) -> OpenedFile:
        """Create the handle for a container that already counts as open. With O_TRUNC, the times
        change even if the file was empty (open(3p))."""
        emptied = bool(flags & os.O_TRUNC)
        no_atime = bool(flags & os.O_NOATIME)
        known = self._attributes.peek(file.inode)
        if container is not None:
            self.publisher.opened(container, flags)
            if not flags & (FOR_HOARD | os.O_TRUNC):
                self._containers.note_read(file.inode)
            if emptied:
                self._empty(file, container)
            is_known = known is not None and known.attributes.data_version == container.version
            if known is not None and is_known and not container.changed:
                container.mtime_ns = known.attributes.mtime_ns
        append = bool(flags & os.O_APPEND)
        writable = bool(flags & os.O_ACCMODE)
        opened = OpenContainer(
            file, container, emptied=emptied, no_atime=no_atime, append=append, writable=writable
        )
        opened.is_appender = bool(flags & self.appender_flag)
        opened.needs_copy = self._needs_copy(flags)
        opened.attributes = None if known is None else known.attributes
        handle = self._open_files.handles.add(opened)
        file.is_cached_whole = True
        if flags & (os.O_ACCMODE | os.O_DIRECT | os.O_TRUNC):
            return OpenedFile(handle, keep_cache=False, direct_io=True)
        if not no_atime and self._kernel.reads_files:
            self._will_be_read(file, opened.container)
        return OpenedFile(handle, keep_cache=False, direct_io=True, local=opened)

    def _empty(self, file: File, container: Container) -> None:
        container.is_rewrite = bool(container.size or file.size)
        try:
            container.truncate(0, self._clock.wall_ns())
        except TideError:
            self._undo_open(file, container)
            raise
        self._containers.prefer(container)

    def _will_be_read(self, file: File, container: Container) -> None:
        """Update the atime now, because the mount does not see the kernel's passthrough reads."""
        known = self._attributes.peek(file.inode)
        if container.changed or known is None:
            self._metadata.was_read(file.inode)
        else:
            self._metadata.atime_updates.note(known.attributes, self._clock.wall_ns())

    # --- locks

    def before_lock(self, opened: OpenFile) -> Awaitable[None] | None:
        """Publish before locking: a lock acts as if the file were closed and reopened."""
        if (
            not has_copy(opened)
            or not opened.container.changed
            or self.publisher.is_private(opened.file)
        ):
            return None
        return self.publisher.publish(opened.file, opened.container)

    async def lock_granted(self, opened: OpenFile, answer: LockAnswer, *, is_first: bool) -> None:
        await self._pages.lock_granted(opened, answer, is_first=is_first)
        await self._catch_up(opened, is_first=is_first)
        # SQLite opens these files first, perhaps while another machine still writes to them.
        for other in self._open_files.handles.all() if answer.database else ():
            if (
                other.file.inode in answer.database
                and has_copy(other)
                and not other.container.changed
            ):
                await settled(self._pages.getattr(other.file.inode, None))
                await self._catch_up(other, is_first=True)

    async def _catch_up(self, opened: OpenFile, *, is_first: bool) -> None:
        """Make a handle show the newest version of its file."""
        if not has_copy(opened) or self.publisher.is_private(opened.file):
            return
        # A local lock has not excluded other machines, and its holder relies on what it has read.
        if not is_first and self.publisher.may_have_diverged(opened.container):
            return
        before, newest = opened.container, await self._copies.container_for(opened.file)
        self._containers.note_read(opened.file.inode)
        if opened.is_passthrough and before is not newest:
            try:
                await self._renew(opened.file, before, newest)
            finally:
                self._containers.leave(newest)
            return
        self._copies.move(opened, newest)
        self._containers.leave(newest)
        opened.has_locked = True
        # The kernel's size and pages can be those of an earlier version.
        is_mixed, opened.has_foreign_pages = opened.has_foreign_pages, False
        if (
            before is not newest
            or is_mixed
            or self._containers.is_old_open(newest.inode, newest.version)
        ):
            await self._kernel.invalidate_inode(opened.file.inode)

    async def _renew(self, file: File, old: Container, newest: Container) -> None:
        """Copy the newest contents into the old container for all its handles, because the kernel
        reads that container directly until it is closed."""
        # ``old`` is marked as clean below, so the contents that it gets must be published.
        if newest.changed:
            await self.publisher.publish(file, newest, is_paced=False)
        async with old.write_lock, newest.write_lock:
            old.resize(0)
            await copy_into(newest, old)
            await old.sync()  # nothing checks the reads of the kernel
            checksum = newest.checksum if newest.file.expected else None
            self._containers.settle(old, newest.version, checksum)
            self._containers.prefer(old)
            for opened in self._copies.movable(newest):
                self._copies.move(opened, old)

    async def before_unlock(self, file: File) -> None:
        for container in (
            () if self.publisher.is_private(file) else self._containers.changed(file.inode)
        ):
            try:
                await self.publisher.publish(file, container)
            except TideError as error:
                self.publisher.abandon(container, error)  # after the unlock it is too late
                raise
        await self._pages.before_unlock(file)

    # --- the mount

    def start(self, nursery: trio.Nursery) -> None:
        """Renew leases, publish what an earlier mount has left, and name and sync containers."""
        self._leases.confirm_in(nursery)
        nursery.start_soon(self.appends.send_forever)
        self.publisher.start(nursery)
        self._recovery.start(nursery)
        nursery.start_soon(self._name_forever)
        nursery.start_soon(self._containers.space.descriptors.sync_forever)
        self._pages.start(nursery)

    async def write_back(self) -> list[TideError]:
        return await self._pages.write_back()

    async def close(self) -> list[TideError]:
        # Publications may enter the write-back log, which ``_pages.close`` sends. Only then can
        # their containers get their final names.
        await self._closing.publish_all()
        failures = await self._pages.close()
        await self.name_containers()
        return failures

    async def name_containers(self) -> None:
        """Give locally published containers their final names once the servers have them, so that
        they are found after a restart."""
        for container in list(self._index.unsent):
            if not self._changes.touches(container.inode):
                self._containers.sent(container)
                await trio.lowlevel.checkpoint()  # let other tasks run

    async def _name_forever(self) -> None:
        """Call ``name_containers`` periodically."""
        while True:
            await trio.sleep(WRITE_BACK_MS / 1000)
            await self.name_containers()
