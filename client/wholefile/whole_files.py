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

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

import trio
from msgspec.structs import replace

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import FILE_MAX_BYTES, WRITE_BACK_MS
from ...fs.messages.locks import LockAnswer
from ...fs.messages.meta import GetSpace, Space
from ..file_io.file import File
from ..servers.future import settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.core import Core
from ..vfs.interface import Known, NewAttributes, OpenedFile, PagedRead
from ..vfs.open_files import OpenFile
from ..vfs.paged_files import PagedFiles
from .appends import Appends
from .closing import Closing
from .container import Container, copy_into
from .copies import Copies
from .named_copies import is_at_risk, preserve
from .open_container import OpenContainer, has_copy
from .publish import Publisher
from .recovery import Recovery

T = TypeVar("T")

FOR_HOARD = os.O_PATH
"""The flag of an open that only fills the cache. No program's open has it: with O_PATH, the kernel
does not call the file system (``do_dentry_open`` in fs/open.c)."""


class WholeFiles:
    """Implements ``FileContents``."""

    def __init__(self, core: Core, pages: PagedFiles, copies: Copies, publisher: Publisher) -> None:
        self.containers = self._containers = containers = copies.containers
        self.publisher = publisher
        self.io = self.ranges = self
        self.appends = Appends(core, copies, publisher)
        self.recovery = self._recovery = Recovery(core, containers, copies.fetcher, publisher)
        self._closing = Closing(core, containers, publisher, self.recovery)
        self._index = containers.index
        self._space = containers.space
        self._pages = pages
        self._copies = copies
        self._opening = copies.opening
        self._bypassing = copies.bypassing
        self._fetcher = copies.fetcher
        self._unsent_appends = containers.unsent_appends
        self._meta = core.meta
        self._clock = core.clock
        self._kernel = core.kernel
        self._files = core.files
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._open_files = core.open_files
        self._privileges = core.privileges
        self._leases = core.leases
        self._prefetch = core.content_prefetch
        self._changes = core.changes
        self.appender_flag = os.O_APPEND if core.merges_appends else 0
        """The flag that makes a handle an *appender*, and its writes appends; 0: none does."""

    # --- attributes

    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """With a ``handle``, return the attributes of the open version. The kernel has one size per
        node, so this applies only if all handles of the node have the same version open."""
        opened = None if handle is None else self._open_files.handles.get(handle)
        known = self._getattr(inode, handle)
        if not has_copy(opened):
            return known
        container = opened.container
        has_own_node = opened.is_passthrough or container.has_own_node
        if not has_own_node and container.openings < opened.file.openings:
            return known

        def own(known: Known) -> Known:
            if not self._containers.is_old_open(inode, known.attributes.data_version):
                return known
            return replace(known, attributes=container.as_opened(known.attributes))

        return then(known, own)

    def _getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """Get attributes. An open file that was removed while the mount was offline is fully
        cached, and behaves like any other unlinked file."""
        known = self._pages.getattr(inode, handle)
        if not self.publisher.needs_copies:
            return known
        before = self._attributes.peek(inode)

        def instead(error: TideError) -> Known | None:
            opened = self._any_open_container(inode) if error.is_deleted else None
            if opened is None:
                return None
            last = opened.attributes if before is None else before.attributes
            if last is None:
                return None
            nameless = replace(last, links=0)
            self._metadata.absorb(nameless)
            return self._metadata.known(nameless)

        return then(known, lambda known: known, instead)

    def _any_open_container(self, inode: int) -> OpenContainer | None:
        for opened in self._open_files.handles.all():
            if has_copy(opened) and opened.file.inode == inode:
                return opened
        return None

    def setattr(self, inode: int, new: NewAttributes, handle: int | None) -> MaybeAwaitable[Known]:
        opened = None if handle is None else self._open_files.usable(handle)
        if new.size is None:
            return self._with_time(inode, new, self._pages.setattr(inode, new, handle))
        if new.size > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"a size of {new.size} bytes")
        if not new.size:
            self._files.errors.emptied(inode)
        if not has_copy(opened):
            return self._truncate_by_name(inode, new, new.size)
        if opened.is_appender and not self._metadata.is_unlinked(inode):
            return self._truncate_log(opened, new, new.size)
        truncated = self._change(opened, new.size, partial(self._truncate, opened, new.size))
        return then(truncated, lambda _: self._set_rest(inode, new, handle))

    def _truncate(self, opened: OpenContainer, size: int) -> None:
        opened.container.truncate(size, self._clock.wall_ns())
        opened.written_by(None)

    async def _truncate_log(self, opened: OpenContainer, new: NewAttributes, size: int) -> Known:
        """Publish an appender's truncation at once, so that its later writes remain appends."""
        opened.written_by(None)
        known = await self._truncate_by_name(opened.file.inode, new, size)
        if opened.needs_copy and not opened.container.changed:
            await self._copies.fetch_for(opened)
        return known

    def _set_rest(
        self, inode: int, new: NewAttributes, handle: int | None
    ) -> MaybeAwaitable[Known]:
        """Set the attributes other than the size. An empty request would be a chown(2)."""
        kills = new.kill_privileges and self._privileges.may_exist(inode)
        rest = new._replace(size=None, kill_privileges=kills)
        if rest == NewAttributes():
            return self.getattr(inode, handle)
        return self.setattr(inode, rest, handle)

    async def _truncate_by_name(self, inode: int, new: NewAttributes, size: int) -> Known:
        """Truncate as if the file were opened, changed and closed. If a program is rewriting it,
        its close publishes the truncation too."""
        # The truncation must apply to the recovered data, and not to the version before it.
        await self._recovery.ended(inode)
        known = await settled(self._pages.getattr(inode, None))
        file = self._files.get((self._attributes.peek(inode) or known).attributes)
        self._files.opened(file)
        try:
            # The kernel does not wait for a release, whose publication must come first.
            await self._open_files.closing.wait_none(inode)
            # A published copy replaces the whole file, so it needs other machines' appends.
            if size and self.publisher.sends_appends:
                await self.appends.collect(file)
            # An open in progress may start to use the container, which rules out a bypass.
            await self._opening.wait_none(inode)
            if self._fetcher.shared(file) is None and not self.publisher.truncates_copy(
                inode, size
            ):
                return await settled(
                    self._copies.bypass(inode, self._pages.setattr(inode, new, None))
                )
            container = await self._copies.container_for(file, empties=not size)
            try:
                await self._wait_truncatable(container, size)
                is_rewritten = container.changed and not container.is_append
                container.truncate(size, self._clock.wall_ns())
                self._containers.prefer(container)
                if not is_rewritten or container.openings == 1:
                    await self.publisher.publish(file, container)
            except TideError as error:
                # No other handle is left whose close would publish the container.
                if container.changed and container.openings == 1:
                    self.publisher.abandon(container, error)
                raise
            finally:
                self._containers.leave(container)
        finally:
            self._files.released(file)
        return await settled(self._set_rest(inode, new, None))

    def _with_time(
        self, inode: int, new: NewAttributes, done: MaybeAwaitable[Known]
    ) -> MaybeAwaitable[Known]:
        """Preserve an explicitly set mtime when earlier writes are published later."""
        if new.mtime_ns is None and not new.mtime_now:
            return done

        def note(known: Known) -> Known:
            cached = self._attributes.get(inode)
            if cached is None:
                return known
            for container in self._containers.changed(inode):
                # The Publish adds 1 ns to the ctime, which an mtime of "now" must equal.
                mtime_ns = cached.attributes.mtime_ns
                container.mtime_ns = mtime_ns + 1 if new.mtime_now else mtime_ns
            return self._metadata.known(cached.attributes)

        return then(done, note)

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
            if empties and flags & self.appender_flag:  # see ``_truncate_log``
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
                await self._wait_truncatable(container, 0)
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

    # --- changing a container

    def _is_changeable(self, container: Container, start: int) -> bool:
        """Whether a container may change from this offset on. It must not during its publication,
        nor before the copies of its contents are stored that mode ``coda`` needs."""
        if container.write_lock.locked():
            return False
        cache = self._containers
        return cache.offline is None or (
            self._space.keeps_ancestor(container) and not is_at_risk(cache, container, start)
        )

    async def _store_copies(self, container: Container, start: int, *, empties: bool) -> None:
        cache = self._containers
        await self._space.read_ancestor(container)
        if cache.offline is not None and is_at_risk(cache, container, start):
            await preserve(cache, container, empties=empties)

    async def _wait_truncatable(self, container: Container, size: int) -> None:
        """The caller changes the container before its next await, and so before the next holder of
        the lock runs. Waiting until the lock is free would not work: it is fair, so the waiters
        would pass it to each other forever."""
        if not self._is_changeable(container, size):
            async with container.write_lock:
                await self._store_copies(container, size, empties=not size)

    def _change(
        self, opened: OpenContainer, start: int, change: Callable[[], T]
    ) -> MaybeAwaitable[T]:
        """Apply an application's change to the container of a handle. ``start``: no byte before
        this offset changes."""
        if self._is_changeable(opened.container, start):
            try:
                return self._changed(opened, change())
            except TideError as error:
                if error.code is not Code.NO_SPACE or not self._space.may_make_space_later:
                    raise
        return self._change_later(opened, start, change)

    async def _change_later(self, opened: OpenContainer, start: int, change: Callable[[], T]) -> T:
        """On a full disk, first reclaim the space of removed files."""
        while True:
            container = opened.container
            async with container.write_lock:
                await self._store_copies(container, start, empties=False)
                # If the handle has moved during the wait, this is the lock of the wrong container.
                if opened.container is not container:
                    continue
                try:
                    return self._changed(opened, change())
                except TideError as error:
                    is_full = error.code is Code.NO_SPACE
                    if not is_full or not await self._space.make_space_later():
                        raise
                return self._changed(opened, change())

    def _changed(self, opened: OpenContainer, result: T) -> T:
        opened.file.writes.set_reported(is_reported=False)
        self._containers.prefer(opened.container)
        return result

    # --- read and write

    def begin_read(self, opened: OpenFile) -> MaybeAwaitable[PagedRead]:
        if not has_copy(opened):
            return self._pages.io.begin_read(opened)

        def begun(attributes: Attributes) -> PagedRead:
            container = opened.container
            known = Known(container.as_opened(attributes), 0, 0)
            return PagedRead(known, (container.path, container.version))

        cached = self._attributes.peek(opened.file.inode)
        if (last := opened.attributes if cached is None else cached.attributes) is not None:
            return begun(last)  # reading a copy needs no server
        return then(self._getattr(opened.file.inode, None), lambda known: begun(known.attributes))

    def read(self, opened: OpenFile, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        if has_copy(opened):
            return opened.container.read(offset, length)
        return self._pages.io.read(opened, offset, length)

    def write(
        self, opened: OpenFile, offset: int, data: Buffer, *, append: bool
    ) -> MaybeAwaitable[int]:
        """fcntl(2) may have set or cleared O_APPEND since the file was opened."""
        file = opened.file
        if append:
            self._copies.follow(opened)
        if has_copy(opened):
            write = partial(self._write, opened, offset, data, append)
            written = self._change(opened, FILE_MAX_BYTES if append else offset, write)
            return then(written, lambda at: self._kernel.appended(file, offset, at, len(data)))
        # An append needs no copy, but a container that is being opened would miss its data.
        if append and self._opening.is_none(file.inode):
            return self._copies.bypass(
                file.inode, self._pages.io.write(opened, offset, data, append=True)
            )
        ready = self._opening.wait_none(file.inode) if append else self._copies.fetch_for(opened)
        return then(ready, lambda _: self.write(opened, offset, data, append=append))

    def _write(self, opened: OpenContainer, offset: int, data: Buffer, append: bool) -> int:
        """Return the offset of the data."""
        container = opened.container
        if append:
            offset = container.size
        is_append = append and self.appender_flag != 0
        if is_append:
            # Before the write, because appended data can start only in an unchanged container.
            self._unsent_appends.before_append(container)
            self.appends.wake()
        container.write(offset, data, self._clock.wall_ns(), append=is_append)
        return offset

    # --- flush, fsync, release

    def flush(
        self, opened: OpenFile, owner: int | None, *, inherited: bool
    ) -> MaybeAwaitable[None]:
        if has_copy(opened):
            return self._closing.flush(opened, owner, inherited=inherited)
        return self._pages.io.flush(opened, owner, inherited=inherited)

    def sync(self, opened: OpenFile, *, data_only: bool) -> MaybeAwaitable[None]:
        if not has_copy(opened):
            self._copies.follow(opened)
        return self.publisher.sync(opened, data_only=data_only)

    def release(self, opened: OpenFile) -> Awaitable[None] | None:
        return self._closing.release(opened) if has_copy(opened) else None

    # --- ranges

    async def allocate(self, opened: OpenFile, length: int, size: int) -> None:
        self._copies.follow(opened)
        space = await self._space_for(opened.file)
        if space is not None:
            self._pages.ranges.check_space(opened.file, length, space)
        if size > (opened.container.size if has_copy(opened) else opened.file.size):
            await self.zero(opened, size, size, size)
        else:  # as ``file_modified`` in ext4_fallocate (fs/ext4/extents.c)
            await settled(self.setattr(opened.file.inode, NewAttributes(mtime_now=True), None))

    async def _space_for(self, file: File) -> Space | None:
        """The free space in a file's volume. None if the servers cannot tell: the local copy stays
        usable, and its close reports any lack of space."""
        if not self._meta.is_linked:
            return None
        try:
            space = await self._meta.call(GetSpace(file.inode))
        except TideError:
            return None
        return space if self._meta.is_linked else None  # else the offline emulation has answered

    async def zero(self, opened: OpenFile, start: int, end: int, size: int) -> None:
        if not has_copy(opened):
            await self._copies.fetch_for(opened)
        assert has_copy(opened)
        await settled(self._change(opened, start, partial(self._zero, opened, start, end, size)))

    def _zero(self, opened: OpenContainer, start: int, end: int, size: int) -> None:
        container = opened.container
        container.zero(start, min(end, container.size), self._clock.wall_ns())
        self._truncate(opened, max(size, container.size))

    def seek(self, opened: OpenFile, offset: int, whence: int) -> MaybeAwaitable[int]:
        if not has_copy(opened):
            self._copies.follow(opened)
        if not has_copy(opened):
            return self._pages.ranges.seek(opened, offset, whence)
        if not opened.container.is_whole and self._kernel.caches is not None:
            return self._seek_written(opened.container, offset, whence)
        return opened.container.seek(offset, whence == os.SEEK_DATA)

    async def _seek_written(self, container: Container, offset: int, whence: int) -> int:
        """Seek after flushing changes made through a mapping, which only the kernel has."""
        await self._kernel.invalidate_inode(container.inode)
        return container.seek(offset, whence == os.SEEK_DATA)

    def copy(
        self,
        source: OpenFile,
        target: OpenFile,
        source_offset: int,
        target_offset: int,
        length: int,
    ) -> MaybeAwaitable[int]:
        """The kernel copies local files as fast as the vfs could."""
        raise TideError(Code.NOT_SUPPORTED, "cloning a file in the file cache")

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
        # The kernel's size and pages are still those of the previous version.
        if before is not opened.container:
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
            self._containers.settle(old, newest.version, newest.checksum)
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
        """Renew leases, publish what an earlier mount has left, and name containers."""
        self._leases.confirm_in(nursery)
        nursery.start_soon(self.appends.send_forever)
        self.publisher.start(nursery)
        self._recovery.start(nursery)
        nursery.start_soon(self._name_forever)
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
