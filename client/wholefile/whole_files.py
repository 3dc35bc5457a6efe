"""Session semantics (Howard et al. 1988): an open file keeps the contents that it was opened with.

A file has one current *container* on a mount, with all its data (`container.py`). Every open, write
and truncation uses it, so one mount behaves as a local disk. A close publishes the changes
atomically. Only a version of another client gets a second container, so that client never changes a
file under its readers.

The lease (`client/vfs/leases.py`) is AFS's callback: while it lasts, a container of the leased
version is opened without a request.

A container that was only appended to is published soon, as an append (`tails.py`).

While nothing uses the container, a truncation by name and a write-only appender of mode ``afs``
*bypass* it and change the remote file, which saves a fetch. Bypasses and opens exclude each other.

Locks are consistency points, as in every mode. Earlier writes are published, and the next holder of
the lock sees the newest version through the handle with which it locked.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

import trio
from msgspec.structs import replace

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import APPEND_LOCK_HOLD_MS, BUFFERED_FILE_MAX_BYTES, FILE_MAX_BYTES
from ...fs.messages.locks import LockAnswer
from ...fs.messages.meta import GetSpace, Space
from ..file_io.file import File
from ..servers.future import finally_, settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..servers.retry import Retry
from ..vfs.core import Core
from ..vfs.interface import Known, NewAttributes, Opened, PagedRead
from ..vfs.open_files import InProgress, OpenFile
from ..vfs.paged_files import PagedFiles
from .container import Container, copy_into
from .delta.bases import MountBases
from .fetch import Fetcher
from .publish import FULL, Publisher
from .recovery import Recovery
from .session import Session, has_copy
from .store import Containers
from .transfer import Transfers

log = logging.getLogger(__name__)

T = TypeVar("T")


class WholeFiles:
    """Implements ``FileContents``."""

    def __init__(self, core: Core, containers: Containers) -> None:
        self.containers = self._containers = containers
        self._pages = PagedFiles(core)
        self._meta = core.meta
        self._timeout_ms = core.backend.timeout_ms
        self._opening, self._bypassing = InProgress(), InProgress()
        transfers = Transfers(core, MountBases(core.metadata, containers))
        self._fetcher = Fetcher(core, containers, transfers)
        self.publisher = Publisher(core, containers, transfers, self._switch_to_newest)
        self._tails = containers.tails
        self.appended = trio.Event()
        """Set when there may be a new tail."""
        self.recovery = self._recovery = Recovery(core, containers, self._fetcher, self.publisher)
        self._fsync_publishes = core.fsync_publishes
        self._clock = core.clock
        self._kernel = core.kernel
        self._files = core.files
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._open_files = core.open_files
        self._privileges = core.privileges
        self._leases = core.leases
        self._appender = core.locks.appender
        self._prefetch = core.content_prefetch
        self._write_back = core.write_back
        self._local = core.meta if core.mode.disconnects else None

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
        if self._local is None:
            return known
        before = self._attributes.peek(inode)

        def instead(error: TideError) -> Known | None:
            opened = self._session_of(inode) if error.code is Code.STALE_HANDLE else None
            if opened is None:
                return None
            last = opened.attributes if before is None else before.attributes
            if last is None:
                return None
            nameless = replace(last, links=0)
            self._metadata.absorb(nameless)
            return self._metadata.known(nameless)

        return then(known, lambda known: known, instead)

    def _session_of(self, inode: int) -> Session | None:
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
        if not has_copy(opened):
            return self._truncate_by_name(inode, new, new.size)
        if opened.append and not self._metadata.is_unlinked(inode):
            return self._truncate_log(opened, new, new.size)
        truncated = self._change(opened, partial(self._truncate, opened, new.size))
        return then(truncated, lambda _: self._set_rest(inode, new, handle))

    def _truncate(self, opened: Session, size: int) -> None:
        opened.container.truncate(size, self._clock.wall_ns())
        opened.written_by(None)

    async def _truncate_log(self, opened: Session, new: NewAttributes, size: int) -> Known:
        """Publish an appender's truncation at once, so that its later writes remain appends."""
        opened.written_by(None)
        known = await self._truncate_by_name(opened.file.inode, new, size)
        if opened.needs_copy and not opened.container.changed:
            await self._fetch_for(opened)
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

    @property
    def _is_offline(self) -> bool:
        """Whether the emulator serves requests."""
        return self._local is not None and self._local.emulates

    def _is_resized_locally(self, inode: int, size: int) -> bool:
        """Whether truncating a closed file changes its container instead of the remote file. It
        does offline, or if the mount may go offline before the container is fetched again."""
        if self._local is None or self._local.emulates:
            return self._local is not None
        newest, known = self._containers.newest(inode), self._attributes.peek(inode)
        if newest is None or known is None or newest.version != known.attributes.data_version:
            return False
        return max(size, newest.size) <= BUFFERED_FILE_MAX_BYTES

    async def _truncate_by_name(self, inode: int, new: NewAttributes, size: int) -> Known:
        """Truncate as if the file were opened, changed and closed. If a program is rewriting it,
        its close publishes the truncation too."""
        await self._recovery.ended(inode)
        known = await settled(self._pages.getattr(inode, None))
        file = self._files.get((self._attributes.peek(inode) or known).attributes)
        self._files.opened(file)
        try:
            await self._open_files.closing.wait_none(inode)
            if size and not self._is_offline:
                await self._collect_appends(file)
            await self._opening.wait_none(inode)
            if self._fetcher.shared(file) is None and not self._is_resized_locally(inode, size):
                return await settled(self._bypass(inode, self._pages.setattr(inode, new, None)))
            container = await self._container_for(file, empties=not size)
            try:
                await self._wait_changeable(container)
                is_rewritten = container.changed and not container.is_append
                container.truncate(size, self._clock.wall_ns())
                self._containers.prefer(container)
                if not is_rewritten or container.openings == 1:
                    await self.publisher.publish(file, container)
            except TideError as error:
                if container.changed and container.openings == 1:
                    self._abandon(container, error)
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
                container.mtime_ns = cached.attributes.mtime_ns + new.mtime_now
            return self._metadata.known(cached.attributes)

        return then(done, note)

    # --- open

    def open(
        self, file: File, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[Opened]:
        empties = bool(flags & os.O_TRUNC)
        kills = empties and kill_privileges and self._privileges.may_exist(file.inode)
        if (
            kills
            or self._recovery.is_pending(file.inode)
            or not self._bypassing.is_none(file.inode)
        ):
            return self._open_later(file, flags, kills=kills)
        if empties:
            if flags & os.O_APPEND or self._fetcher.shared(file) is not None:
                return self._open_later(file, flags)
            return self._begin(file, self._fetcher.blank(file), flags)
        if not self._needs_copy(flags):
            return self._begin(file, None, flags)
        return self._open_current(file, flags)

    def _open_current(self, file: File, flags: int) -> MaybeAwaitable[Opened]:
        found = self._fetcher.find(file)
        if self._needs_servers(file, found):
            return self._open_later(file, flags)
        if found is None:
            return self._begin(file, self._fetcher.new(file), flags)
        self._containers.enter(found)
        if file.inode in self._prefetch.unused:
            self._prefetch.hit(file.inode)
        return self._begin(file, found, flags)

    def _needs_copy(self, flags: int) -> bool:
        only_appends = flags & (os.O_ACCMODE | os.O_APPEND) == os.O_WRONLY | os.O_APPEND
        return not only_appends or self._local is not None

    def _needs_servers(self, file: File, found: Container | None) -> bool:
        """Whether an open(2) must fetch the file, or send local appends because other clients may
        have appended too."""
        if found is None:
            return bool(file.size or file.modified)
        return self._tails.of(found) is not None and not self._is_offline

    async def _open_later(self, file: File, flags: int, *, kills: bool = False) -> Opened:
        container, empties = None, bool(flags & os.O_TRUNC)
        try:
            await self._recovery.ended(file.inode)
            if kills:
                await self._privileges.kill(file.inode)
            if empties and flags & os.O_APPEND:  # see ``_truncate_log``
                await self._truncate_by_name(file.inode, NewAttributes(size=0), 0)
                flags, empties = flags & ~os.O_TRUNC, False
            if self._tails and not empties:
                await self._send_tails(file)
            # The hoard opens with O_NOATIME, and wants only the files on its list.
            if not flags & (os.O_ACCMODE | os.O_TRUNC | os.O_NOATIME):
                await settled(self._prefetch.missed(file.inode))
            if empties or self._needs_copy(flags):
                container = await self._container_for(file, empties=empties)
            if empties and container is not None:
                await self._wait_changeable(container)
        except BaseException:
            self._undo_open(file, container)
            raise
        return self._begin(file, container, flags)

    def _undo_open(self, file: File, container: Container | None) -> None:
        if container is not None:
            self._containers.leave(container)
        self._open_files.released(file)

    async def _container_for(self, file: File, *, empties: bool = False) -> Container:
        """Open the current container. ``empties``: the caller truncates it to 0 bytes, so nothing
        is fetched."""
        self._opening.begins(file.inode)
        try:
            await self._bypassing.wait_none(file.inode)
            if not empties:
                return await self._fetcher.open(file)
            if (shared := self._fetcher.shared(file)) is None:
                return self._fetcher.blank(file)
            self._containers.enter(shared)
            return shared
        finally:
            self._opening.ends(file.inode)

    def _begin(self, file: File, container: Container | None, flags: int) -> Opened:
        """Create the handle for a container that already counts as open. With O_TRUNC, the times
        change even if the file was empty (open(3p))."""
        emptied, no_atime = bool(flags & os.O_TRUNC), bool(flags & os.O_NOATIME)
        known = self._attributes.peek(file.inode)
        if container is not None:
            self.publisher.bases.opened(container)
            if emptied:
                self._empty(file, container)
            is_known = known is not None and known.attributes.data_version == container.version
            if known is not None and is_known and not container.changed:
                container.mtime_ns = known.attributes.mtime_ns
        append, writable = bool(flags & os.O_APPEND), bool(flags & os.O_ACCMODE)
        session = Session(
            file, container, emptied=emptied, no_atime=no_atime, append=append, writable=writable
        )
        session.needs_copy = self._needs_copy(flags)
        session.attributes = None if known is None else known.attributes
        handle = self._open_files.handles.add(session)
        file.is_cached_whole = True
        if flags & (os.O_ACCMODE | os.O_DIRECT | os.O_TRUNC):
            return Opened(handle, keep_cache=False, direct_io=True)
        if not no_atime and self._kernel.reads_files:
            self._will_be_read(file, session.container)
        return Opened(handle, keep_cache=False, direct_io=True, local=session)

    def _empty(self, file: File, container: Container) -> None:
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

    def _is_changeable(self, container: Container) -> bool:
        """A container must not change during its publication, nor before its ancestor is stored."""
        return not container.write_lock.locked() and self._containers.keeps_ancestor(container)

    async def _wait_changeable(self, container: Container) -> None:
        """The caller changes the container before its next await, and so before the next holder of
        the lock runs."""
        if not self._is_changeable(container):
            async with container.write_lock:
                await self._containers.read_ancestor(container)

    def _change(self, opened: Session, change: Callable[[], T]) -> MaybeAwaitable[T]:
        """Apply an application's change to the container of a handle."""
        if self._is_changeable(opened.container):
            try:
                return self._changed(opened, change())
            except TideError as error:
                if error.code is not Code.NO_SPACE or not self._containers.may_make_space_later:
                    raise
        return self._change_later(opened, change)

    async def _change_later(self, opened: Session, change: Callable[[], T]) -> T:
        """On a full disk, first reclaim the space of removed files."""
        while True:
            container = opened.container
            async with container.write_lock:
                await self._containers.read_ancestor(container)
                if opened.container is not container:
                    continue
                try:
                    return self._changed(opened, change())
                except TideError as error:
                    is_full = error.code is Code.NO_SPACE
                    if not is_full or not await self._containers.make_space_later():
                        raise
                return self._changed(opened, change())

    def _changed(self, opened: Session, result: T) -> T:
        opened.file.writes.set_reported(is_reported=False)
        self._containers.prefer(opened.container)
        return result

    def _move(self, opened: Session, container: Container | None) -> None:
        before, opened.copy = opened.copy, container
        if container is not None:
            self._containers.enter(container)
        if before is not None:
            before.has_own_node &= container in (before, None)
            self._containers.leave(before)

    def _follow(self, opened: OpenFile) -> None:
        """Move an appender to the current container, or let it bypass an unused one."""
        assert isinstance(opened, Session)
        own = opened.copy
        if own is None or (opened.append and not own.changed and not own.write_lock.locked()):
            shared = self._fetcher.shared(opened.file)
            if shared is not None or not opened.needs_copy:
                self._move(opened, shared)

    def _bypass(self, inode: int, change: MaybeAwaitable[T]) -> MaybeAwaitable[T]:
        """Delay opens until a change of the remote file has ended, and invalidate the container: a
        deferred change may not change the data version."""

        def outdate(result: T) -> T:
            self._containers.outdate(inode)
            return result

        if not isinstance(change, Awaitable):
            return outdate(change)
        self._bypassing.begins(inode)
        return finally_(then(change, outdate), partial(self._bypassing.ends, inode))

    # --- read and write

    def begin_read(self, opened: OpenFile) -> MaybeAwaitable[PagedRead]:
        if not has_copy(opened):
            return self._pages.begin_read(opened)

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
        return self._pages.read(opened, offset, length)

    def write(
        self, opened: OpenFile, offset: int, data: Buffer, *, append: bool
    ) -> MaybeAwaitable[int]:
        """fcntl(2) may have set or cleared O_APPEND since the file was opened."""
        file = opened.file
        if append:
            self._follow(opened)
        if has_copy(opened):
            written = self._change(opened, partial(self._write, opened, offset, data, append))
            return then(written, lambda at: self._kernel.appended(file, offset, at, len(data)))
        if append and self._opening.is_none(file.inode):
            return self._bypass(file.inode, self._pages.write(opened, offset, data, append=True))
        ready = self._opening.wait_none(file.inode) if append else self._fetch_for(opened)
        return then(ready, lambda _: self.write(opened, offset, data, append=append))

    async def _fetch_for(self, opened: OpenFile) -> None:
        """Move a handle to the current container."""
        assert isinstance(opened, Session)
        container = await self._container_for(opened.file)
        self._move(opened, container)
        self._containers.leave(container)

    def _write(self, opened: Session, offset: int, data: Buffer, append: bool) -> int:
        """Return the offset of the data."""
        container = opened.container
        if append:
            offset = container.size
            self._tails.before_append(container)
            self.appended.set()
        container.write(offset, data, self._clock.wall_ns(), append=append)
        return offset

    # --- flush, fsync, release

    def flush(
        self, opened: OpenFile, owner: int | None, *, inherited: bool
    ) -> MaybeAwaitable[None]:
        """Publish at the close(2) of a process that has written. The kernel does not report whether
        this is the last close. A shell opens a file and closes a second descriptor of it before it
        starts the program that writes. So the writes of other processes are published by
        ``release``."""
        if not has_copy(opened):
            return self._pages.flush(opened, owner, inherited=inherited)
        if not opened.container.changed or not opened.published_by(owner, inherited):
            return None
        if self._metadata.is_unlinked(opened.file.inode):
            return None
        if self.publisher.publish_locally(opened.file, opened.container):
            opened.is_published()
            return None
        return self._publish_and_report(opened)

    async def _publish_and_report(self, opened: Session, *, sync: bool = False) -> None:
        opened.is_published()
        try:
            await self.publisher.publish(opened.file, opened.container, sync=sync)
        except TideError as error:
            opened.file.writes.set_reported()
            opened.refusal = error if error.code in FULL and not sync else None
            raise

    def sync(self, opened: OpenFile, *, data_only: bool) -> MaybeAwaitable[None]:
        if not has_copy(opened):
            self._follow(opened)
        if self._is_offline:
            return self._sync_locally(opened)
        syncing = self._sync_remotely(opened, data_only=data_only)
        if self._local is None:
            return syncing
        if syncing is None:
            self._local.catch_up()
            return None
        return self._sync_where_possible(opened, syncing)

    def _sync_remotely(self, opened: OpenFile, *, data_only: bool) -> MaybeAwaitable[None]:
        if has_copy(opened) and opened.container.changed:
            return self._sync_changed(opened)
        if opened.file.is_synced:
            return self._pages.sync(opened, data_only=data_only)
        return self._sync_published(opened, data_only=data_only)

    async def _sync_published(self, opened: OpenFile, *, data_only: bool) -> None:
        """The sync may send data again. The lock excludes publications, whose contents that
        data would overwrite. In mode ``coda``, an attempt times out even on a hard mount, so that
        publications can move to the offline log."""
        retry = Retry(self._clock, self._timeout_ms)
        while True:
            try:
                async with opened.file.writes.appending:
                    return await settled(self._pages.sync(opened, data_only=data_only))
            except TideError as error:
                if self._local is None or error.code is not Code.TIMED_OUT:
                    raise
                opened.file.writes.set_reported(is_reported=False)
                await retry.pause(error)

    async def _sync_changed(self, opened: Session) -> None:
        """Another task may publish the changes first, without a sync."""
        if self._fsync_publishes or self._tails.of(opened.container):
            await self._publish_and_report(opened, sync=True)
        else:
            await self._make_safe(opened)
        if not opened.container.kept and not self._is_offline:
            await self._sync_published(opened, data_only=False)

    async def _sync_where_possible(self, opened: OpenFile, syncing: Awaitable[None]) -> None:
        """Sync remotely, or locally if the mount goes offline meanwhile. A file that was removed
        while the servers did not know that it was open needs no sync: it cannot be opened again."""
        try:
            await syncing
        except TideError as error:
            is_offline = error.code is Code.NOT_CACHED and self._is_offline
            if not is_offline and error.code is not Code.STALE_HANDLE:
                raise
        assert self._local is not None
        self._local.catch_up()
        if self._is_offline:
            await self._sync_locally(opened)

    async def _sync_locally(self, opened: OpenFile) -> None:
        """Sync a file to the local disk and the offline log."""
        assert self._local is not None
        if has_copy(opened) and opened.container.changed:
            await self._publish_and_report(opened)
        await self._local.sync()

    async def _make_safe(self, opened: Session) -> None:
        container = opened.container
        is_unlinked = self._metadata.is_unlinked(opened.file.inode)
        async with container.write_lock:
            if container.changed and not is_unlinked:
                await self._containers.keep(container)
        if self._write_back.is_any:  # such as the creation of the file, or its removal
            await self._write_back.flush()
        if is_unlinked:
            self._containers.files.unprotect(container)

    def release(self, opened: OpenFile) -> Awaitable[None] | None:
        if not has_copy(opened):
            return None
        if opened.container.write_lock.locked():
            return self._release_when_free(opened)
        return self._release(opened)

    def _release(self, opened: Session) -> Awaitable[None] | None:
        file, container = opened.file, opened.container
        is_last = container.openings == 1
        if container.changed and (is_last or opened.emptied or opened.writers):
            is_wanted = not (self._metadata.is_unlinked(file.inode) or opened.lost)
            if not is_wanted or not self.publisher.publish_locally(file, container):
                self._open_files.closing.begins(file.inode)
                return self._release_changed(opened)
        self._containers.leave(container)
        return None

    async def _release_when_free(self, opened: Session) -> None:
        """Release a file after its tail has been sent. Until then the tail counts as paged
        writes. The lock is fair, so it may belong to the next waiter at once."""
        async with opened.container.write_lock:
            pass
        await settled(self._release(opened))

    async def _release_changed(self, opened: Session) -> None:
        """Publish the writes that no close(2) has published (see ``flush``), and later changes
        through a mapping."""
        file, container = opened.file, opened.container
        try:
            if not self._metadata.is_unlinked(file.inode) and not opened.lost:
                if opened.refusal and file.writes.error_reported and not container.kept:
                    raise opened.refusal  # the writer was told that the file is unchanged
                await self._publish_or_retain(file, container)
        except TideError as error:
            log.warning("inode %d: the last writes are not published: %s", file.inode, error)
            if container.openings == 1 and error.code is not Code.STALE_HANDLE:
                self._abandon(container, error)
            if not file.writes.error_reported:
                file.report_loss(error)
        finally:
            self._open_files.closing.ends(file.inode)
            self._containers.leave(opened.container)
            if container.changed and not container.openings:
                self._containers.drop(container)

    def _abandon(self, container: Container, cause: TideError) -> None:
        if self._local is not None:
            self._local.catch_up()  # the conflict list needs the path of a new file
        self._containers.abandon(container, str(cause))

    async def _publish_or_retain(self, file: File, container: Container) -> None:
        """Publish without a caller that could receive an error. If the servers lack space, data
        that its writer believes to be stored is published later."""
        try:
            await self.publisher.publish(file, container)
        except TideError as error:
            if error.code not in FULL or (file.writes.error_reported and not container.kept):
                raise
            log.warning("inode %d will be published when there is space: %s", file.inode, error)
            await self.publisher.retain(file, container)
            if container.changed:
                self._recovery.take(container)

    # --- ranges

    async def allocate(self, opened: OpenFile, length: int, size: int) -> None:
        self._follow(opened)
        space = await self._space_for(opened.file)
        if space is not None:
            self._pages.check_space(opened.file, length, space)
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
            await self._fetch_for(opened)
        assert has_copy(opened)
        await settled(self._change(opened, partial(self._zero, opened, start, end, size)))

    def _zero(self, opened: Session, start: int, end: int, size: int) -> None:
        container = opened.container
        container.zero(start, min(end, container.size), self._clock.wall_ns())
        self._truncate(opened, max(size, container.size))

    def seek(self, opened: OpenFile, offset: int, whence: int) -> MaybeAwaitable[int]:
        if not has_copy(opened):
            self._follow(opened)
        if not has_copy(opened):
            return self._pages.seek(opened, offset, whence)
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

    # --- appends

    async def _send_tails(self, file: File) -> None:
        """Send the unsent appends to a file. The appender's close reports any error."""
        for container in self._containers.changed(file.inode):
            if self._tails.of(container) is not None:
                with suppress(TideError):
                    await self.publisher.publish(file, container)

    async def _collect_appends(self, file: File) -> None:
        """Have all machines send their appends, before a truncation publishes an open copy."""
        await self._send_tails(file)
        shared = self._fetcher.shared(file)
        if shared is not None and not shared.changed and not self._is_private(file):
            async with self._appender.stopped(file):
                pass

    def _movable(self, container: Container) -> list[Session]:
        """The handles of a container that the kernel does not read directly."""
        sessions = filter(has_copy, self._open_files.handles.all())
        return [one for one in sessions if one.copy is container and not one.is_passthrough]

    async def _switch_to_newest(self, file: File, old: Container) -> None:
        """Move appending handles to the newest version, after other clients have changed the file
        too. Nothing writes to the old version meanwhile."""
        if not any(one.append and one.needs_copy for one in self._movable(old)):
            return
        newest = await self._container_for(file)
        for opened in self._movable(old):
            if opened.append:
                self._move(opened, newest)
        self._containers.leave(newest)

    async def _send_tails_forever(self) -> None:
        """Send appended data promptly, as in other modes, even if the file stays open."""
        while True:
            await self.appended.wait()
            self.appended = trio.Event()
            await trio.sleep(APPEND_LOCK_HOLD_MS / 1000)
            for container in self._tails.all():
                file = self._files.peek(container.inode)
                if self._tails.of(container) is None or file is None:
                    self._tails.forget(container)
                elif not self._is_offline and not self._metadata.is_unlinked(file.inode):
                    await self._send_tails(file)

    # --- locks

    def before_lock(self, opened: OpenFile) -> Awaitable[None] | None:
        """Publish before locking: a lock acts as if the file were closed and reopened."""
        if not has_copy(opened) or not opened.container.changed or self._is_private(opened.file):
            return None
        return self.publisher.publish(opened.file, opened.container)

    def _is_private(self, file: File) -> bool:
        """Whether a file may exist only on this mount (`coda/disconnected/orphans.py`)."""
        return self._local is not None and self._metadata.is_unlinked(file.inode)

    async def lock_granted(self, opened: OpenFile, answer: LockAnswer, *, is_first: bool) -> None:
        await self._pages.lock_granted(opened, answer, is_first=is_first)
        if not has_copy(opened) or self._is_private(opened.file):
            return
        # A local lock has not excluded other machines, and its holder relies on what it has read.
        if not is_first and (self._is_offline or self.publisher.bases.is_checked(opened.container)):
            return
        before, newest = opened.container, await self._container_for(opened.file)
        if opened.is_passthrough and before is not newest:
            try:
                await self._renew(opened.file, before, newest)
            finally:
                self._containers.leave(newest)
            return
        self._move(opened, newest)
        self._containers.leave(newest)
        if before is not opened.container:
            await self._kernel.invalidate_inode(opened.file.inode)

    async def _renew(self, file: File, old: Container, newest: Container) -> None:
        """Copy the newest contents into the old container for all its handles, because the kernel
        reads that container directly until it is closed."""
        if newest.changed:
            await self.publisher.publish(file, newest)
        async with old.write_lock, newest.write_lock:
            old.resize(0)
            await copy_into(newest, old)
            self._containers.settle(old, newest.version, newest.checksum)
            self._containers.prefer(old)
            for opened in self._movable(newest):
                self._move(opened, old)

    async def before_unlock(self, file: File) -> None:
        for container in () if self._is_private(file) else self._containers.changed(file.inode):
            try:
                await self.publisher.publish(file, container)
            except TideError as error:
                self._abandon(container, error)  # after the unlock it is too late
                raise
        await self._pages.before_unlock(file)

    # --- the mount

    def start(self, nursery: trio.Nursery) -> None:
        """Renew leases, publish what an earlier mount has left, and name containers."""
        self._leases.confirm_in(nursery)
        nursery.start_soon(self._send_tails_forever)
        self._recovery.start(nursery)
        nursery.start_soon(self.publisher.name_forever)
        self._pages.start(nursery)

    async def write_back(self) -> list[TideError]:
        return await self._pages.write_back()

    async def close(self) -> list[TideError]:
        for container in self._containers.all_changed():
            file = self._files.peek(container.inode)
            if file is not None:
                try:
                    await self._publish_or_retain(file, container)
                except TideError as error:
                    file.report_loss(error)
                    with suppress(TideError):
                        await self.publisher.retain(file, container)
        failures = await self._pages.close()
        await self.publisher.name_containers()
        return failures
