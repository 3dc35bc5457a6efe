"""Session semantics (Howard et al. 1988): an open file keeps the contents that it was opened with.

An open(2) gets a *container* with all data of the file (`client/wholefile/container.py`). All reads
and writes use it until the close, whatever other clients do. A close publishes the writes
atomically. Processes of one mount share the container of a version, and see each other's writes at
once. A later open(2) that finds another version gets another container, so an open file never
changes under its readers.

The lease (`client/vfs/leases.py`) is AFS's callback: while it lasts, a container of the leased
version is opened without a request.

Files that are opened with O_APPEND have no container: their data follows that of other clients, as
in every mode. In mode ``coda`` they do have a container, and the appended data is sent soon after
(`tails.py`).

Locks are consistency points, as in every mode. Earlier writes are published, and the next holder of
the lock sees the newest version through the handle with which it locked.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import APPEND_LOCK_HOLD_MS, BUFFERED_FILE_MAX_BYTES, FILE_MAX_BYTES
from ...fs.messages.locks import LockAnswer
from ...fs.messages.meta import GetSpace, Space
from ..coda.contents.hand_over import HandOver
from ..file_io.file import File
from ..servers.future import settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.core import Core
from ..vfs.interface import Known, NewAttributes, Opened
from ..vfs.open_files import OpenFile
from ..vfs.paged_files import PagedFiles
from .container import Container, copy_into
from .delta.bases import MountBases
from .fetch import Fetcher
from .publish import Publisher
from .recovery import Recovery
from .session import Session
from .store import Containers
from .transfer import Transfers

log = logging.getLogger(__name__)


class WholeFiles:
    """Implements ``FileContents``."""

    def __init__(self, core: Core, containers: Containers) -> None:
        self.containers = self._containers = containers
        self._pages = PagedFiles(core)
        self._meta = core.meta
        """For files that are opened to append."""
        transfers = Transfers(core, MountBases(core.metadata, containers))
        self._fetcher = Fetcher(core, containers, transfers)
        self.publisher = Publisher(core, containers, transfers)
        self._tails = self.publisher.tails
        self.publisher.overtaken = self._switch_to_newest
        containers.rebased = self._tails.rebased
        self.appended = trio.Event()
        """Set when there may be a new tail."""
        self.recovery = self._recovery = Recovery(core, containers, self._fetcher, self.publisher)
        if core.local is not None:
            core.local.write_back = HandOver(core, core.local, containers)
        self._fsync_publishes = core.fsync_publishes
        self._clock = core.clock
        self._kernel = core.kernel
        self._files = core.files
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._open_files = core.open_files
        self._privileges = core.privileges
        self._leases = core.leases
        self._prefetch = core.content_prefetch
        self._reintegrator = core.reintegrator
        self._local = core.local

    # --- attributes

    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """With a ``handle``, return the attributes of the open version. The kernel has one size per
        node, so this applies only if all handles of the node have the same version open."""
        opened = None if handle is None else self._open_files.handles.get(handle)
        known = self._getattr(inode, handle)
        if not isinstance(opened, Session):
            return known
        container = opened.container
        if not opened.is_passthrough and container.openings < opened.file.openings:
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
            if isinstance(opened, Session) and opened.file.inode == inode:
                return opened
        return None

    def setattr(self, inode: int, new: NewAttributes, handle: int | None) -> MaybeAwaitable[Known]:
        container = self._container_to_truncate(inode, handle)
        if new.size is not None and container is None and self._is_resized_locally(inode, new.size):
            return self._resize_closed(inode, new)
        if new.size is None or container is None:
            done = self._with_time(inode, new, self._pages.setattr(inode, new, handle))
            return done if new.size is None else then(done, partial(self._resized, inode))
        if new.size > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"a size of {new.size} bytes")
        if container.write_lock.locked() or not self._containers.keeps_ancestor(container):
            return self._setattr_when_free(container, inode, new, handle)
        return self._truncate(container, inode, new, handle)

    def _truncate(
        self, container: Container, inode: int, new: NewAttributes, handle: int | None
    ) -> MaybeAwaitable[Known]:
        assert new.size is not None, "see setattr"
        self._tails.forget(container)
        container.truncate(new.size, self._clock.wall_ns())
        if handle is not None:
            self._open_files.handles.get(handle).written_by(None)
        self._containers.prefer(container)
        rest = new._replace(size=None, kill_privileges=False)
        kills = new.kill_privileges and self._privileges.may_exist(inode)
        if rest != NewAttributes() or kills:
            return self.setattr(inode, rest._replace(kill_privileges=kills), handle)
        return self.getattr(inode, handle)

    @property
    def _is_offline(self) -> bool:
        """Whether the emulator serves requests."""
        return self._local is not None and self._local.emulates

    def _is_resized_locally(self, inode: int, size: int) -> bool:
        """Whether truncating a closed file changes its container instead of the remote file. It
        does offline, or if the mount may go offline before the container is fetched again."""
        if self._local is None or self._local.emulates:
            return self._local is not None
        newest, known = self._containers.newest(inode), self._attributes.get_valid(inode)
        if newest is None or known is None or newest.version != known.attributes.data_version:
            return False
        return max(size, newest.size) <= BUFFERED_FILE_MAX_BYTES

    def _resized(self, inode: int, known: Known) -> Known:
        """Invalidate the container after a remote truncation: offline it would show the old
        data."""
        if self._local is not None:
            self._containers.outdate(inode)
        return known

    async def _resize_closed(self, inode: int, new: NewAttributes) -> Known:
        """Truncate an unchanged file locally, as if it were opened, changed and closed."""
        assert new.size is not None, "see setattr"
        if new.size > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"a size of {new.size} bytes")
        known = await settled(self._pages.getattr(inode, None))
        file = self._files.get(known.attributes)
        self._files.opened(file)
        try:
            empties = not new.size
            container = self._fetcher.emptied(file) if empties else await self._fetcher.open(file)
            try:
                await self._containers.read_ancestor(container)
                container.truncate(new.size, self._clock.wall_ns())
                self._containers.prefer(container)
                await self.publisher.publish(file, container)
            finally:
                self._containers.leave(container)
        finally:
            self._files.released(file)
        # an empty request would be a chown(2), which kills privileges
        rest = new._replace(size=None)
        if rest == NewAttributes():
            return await settled(self.getattr(inode, None))
        return await settled(self.setattr(inode, rest, None))

    async def _setattr_when_free(
        self, container: Container, inode: int, new: NewAttributes, handle: int | None
    ) -> Known:
        async with container.write_lock:
            await self._containers.read_ancestor(container)
            if self._container_to_truncate(inode, handle) is container:
                done = self._truncate(container, inode, new, handle)
            else:
                done = self.setattr(inode, new, handle)
        return await settled(done)

    def _container_to_truncate(self, inode: int, handle: int | None) -> Container | None:
        """The container that a truncation changes: that of the open file, or the one with changes.
        None: the remote file is truncated."""
        if handle is not None:
            opened = self._open_files.usable(handle)
            return opened.container if isinstance(opened, Session) else None
        newest = self._containers.newest(inode)
        return newest if newest is not None and newest.changed else None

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
        if flags & os.O_APPEND and self._local is None:
            return self._pages.open(file, flags, kill_privileges=kill_privileges)
        kills = bool(flags & os.O_TRUNC) and kill_privileges
        kills = kills and self._privileges.may_exist(file.inode)
        if kills or self._recovery.is_pending(file.inode):
            return self._open_later(file, flags, kills=kills)
        if flags & os.O_TRUNC:
            return self._begin(file, self._fetcher.emptied(file), flags)
        found = self._fetcher.find(file)
        if self._needs_servers(file, found):
            return self._open_later(file, flags)
        if found is None:
            return self._begin(file, self._fetcher.new(file), flags)
        self._containers.enter(found)
        if file.inode in self._prefetch.unused:
            self._prefetch.hit(file.inode)
        return self._begin(file, found, flags)

    def _needs_servers(self, file: File, found: Container | None) -> bool:
        """Whether an open(2) must fetch the file, or send local appends because other clients may
        have appended too."""
        if found is None:
            return bool(file.size or file.modified)
        return self._tails.of(found) is not None and not self._is_offline

    async def _open_later(self, file: File, flags: int, *, kills: bool = False) -> Opened:
        try:
            await self._recovery.ended(file.inode)
            if kills:
                await self._privileges.kill(file.inode)
            empties = flags & os.O_TRUNC
            if self._tails and not empties:
                await self._send_tails(file)
            # The hoard opens with O_NOATIME, and wants only the files on its list.
            if not flags & (os.O_ACCMODE | os.O_TRUNC | os.O_NOATIME):
                await settled(self._prefetch.missed(file.inode))
            container = self._fetcher.emptied(file) if empties else await self._fetcher.open(file)
        except BaseException:
            self._open_files.released(file)
            raise
        return self._begin(file, container, flags)

    def _begin(self, file: File, container: Container, flags: int) -> Opened:
        """Create the handle for a container that already counts as open."""
        self.publisher.bases.opened(container)
        known = self._attributes.peek(file.inode)
        is_known = known is not None and known.attributes.data_version == container.version
        if known is not None and is_known and not container.changed:
            container.mtime_ns = known.attributes.mtime_ns
        emptied, no_atime = bool(flags & os.O_TRUNC), bool(flags & os.O_NOATIME)
        append, writable = bool(flags & os.O_APPEND), bool(flags & os.O_ACCMODE)
        session = Session(
            file, container, emptied=emptied, no_atime=no_atime, append=append, writable=writable
        )
        session.attributes = None if known is None else known.attributes
        handle = self._open_files.handles.add(session)
        file.is_cached_whole = True
        if flags & (os.O_ACCMODE | os.O_DIRECT | os.O_TRUNC):
            return Opened(handle, keep_cache=False, direct_io=True)
        if not no_atime and self._kernel.reads_files:
            self._will_be_read(file, container)
        return Opened(handle, keep_cache=False, direct_io=True, local=session)

    def _will_be_read(self, file: File, container: Container) -> None:
        """Update the atime now, because the mount does not see the kernel's passthrough reads."""
        known = self._attributes.peek(file.inode)
        if container.changed or known is None:
            self._metadata.was_read(file.inode)
        else:
            self._metadata.atime_updates.note(known.attributes, self._clock.wall_ns())

    # --- read and write

    def read(self, opened: OpenFile, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        if isinstance(opened, Session):
            return opened.container.read(offset, length)
        return self._pages.read(opened, offset, length)

    def write(
        self, opened: OpenFile, offset: int, data: Buffer, *, append: bool
    ) -> MaybeAwaitable[int]:
        if not isinstance(opened, Session):
            written = self._pages.write(opened, offset, data, append=append)
            if append and opened.file.has_deferred:  # the data version may not have changed
                self._containers.outdate(opened.file.inode)
            return written
        container = opened.container
        if container.write_lock.locked() or not self._containers.keeps_ancestor(container):
            return self._write_when_free(opened, offset, data, append=append)
        try:
            return self._write_session(opened, offset, data, append=append)
        except TideError as error:
            if error.code is not Code.NO_SPACE or not self._containers.may_make_space_later:
                raise
        return self._write_when_free(opened, offset, data, append=append)

    def _write_session(
        self, opened: Session, offset: int, data: Buffer, *, append: bool
    ) -> MaybeAwaitable[int]:
        # fcntl(2) may have set O_APPEND since the file was opened.
        requested, offset = offset, opened.container.size if append else offset
        if append and self._local is not None:
            self._tails.before_append(opened.container)
            self.appended.set()
        else:
            self._tails.forget(opened.container)
        opened.container.write(offset, data, self._clock.wall_ns(), append=append)
        self._changed_through(opened)
        return self._kernel.appended(opened.file, requested, offset, len(data))

    async def _write_when_free(
        self, opened: Session, offset: int, data: Buffer, *, append: bool
    ) -> int:
        """Write once the container is not being published, during which it must not change. On a
        full disk, first reclaim the space of removed files."""
        async with opened.container.write_lock:
            await self._containers.read_ancestor(opened.container)
            try:
                written = self._write_session(opened, offset, data, append=append)
            except TideError as error:
                if error.code is not Code.NO_SPACE or not await self._containers.make_space_later():
                    raise
                written = self._write_session(opened, offset, data, append=append)
        return await settled(written)

    def _changed_through(self, opened: Session) -> None:
        """Record that an application has changed the container."""
        opened.file.writes.set_reported(is_reported=False)
        self._containers.prefer(opened.container)

    # --- flush, fsync, release

    def flush(
        self, opened: OpenFile, owner: int | None, *, inherited: bool
    ) -> MaybeAwaitable[None]:
        """Publish at the close(2) of a process that has written. The kernel does not report whether
        this is the last close. A shell opens a file and closes a second descriptor of it before it
        starts the program that writes. So the writes of other processes are published by
        ``release``."""
        if not isinstance(opened, Session):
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
        except TideError:
            opened.file.writes.set_reported()
            raise

    def sync(self, opened: OpenFile, *, data_only: bool) -> MaybeAwaitable[None]:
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
        if isinstance(opened, Session) and opened.container.changed:
            if self._fsync_publishes or self._tails.of(opened.container):
                return self._publish_and_report(opened, sync=True)
            return self._make_safe(opened)
        return self._pages.sync(opened, data_only=data_only)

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
        if isinstance(opened, Session) and opened.container.changed:
            await self._publish_and_report(opened)
        await self._local.sync()

    async def _make_safe(self, opened: Session) -> None:
        container = opened.container
        is_unlinked = self._metadata.is_unlinked(opened.file.inode)
        async with container.write_lock:
            if container.changed and not is_unlinked:
                await self._containers.keep(container)
        if self._reintegrator.is_any:  # such as the creation of the file, or its removal
            await self._reintegrator.flush()
        if is_unlinked:
            self._containers.files.unprotect(container)

    def release(self, opened: OpenFile) -> Awaitable[None] | None:
        if not isinstance(opened, Session):
            return None
        if self._local is not None and opened.container.write_lock.locked():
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
        through a mapping. If the servers lack space, synced data is published later."""
        file, container = opened.file, opened.container
        is_later = False
        try:
            if not self._metadata.is_unlinked(file.inode) and not opened.lost:
                await self.publisher.publish(file, container)
        except TideError as error:
            is_later = container.openings == 1 and self._recovery.takes(container, error)
            if not is_later:
                log.warning("inode %d: the last writes are not published: %s", file.inode, error)
                if container.openings == 1 and error.code is not Code.STALE_HANDLE:
                    self._containers.abandon(container, str(error))
                if not file.writes.error_reported:
                    file.report_loss(error)
        finally:
            self._open_files.closing.ends(file.inode)
            if not is_later:
                self._containers.leave(container)
                if container.changed and not container.openings:
                    self._containers.drop(container)

    # --- ranges

    async def allocate(self, opened: OpenFile, length: int, size: int) -> None:
        if not isinstance(opened, Session):
            await self._pages.allocate(opened, length, size)
            return
        space = await self._space_for(opened.file)
        if space is not None:
            self._pages.check_space(opened.file, length, space)
        if size > opened.container.size:
            await self.zero(opened, size, size, size)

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
        if not isinstance(opened, Session):
            await self._pages.zero(opened, start, end, size)
            return
        container, now_ns = opened.container, self._clock.wall_ns()
        async with container.write_lock:
            await self._containers.read_ancestor(container)
            self._tails.forget(container)
            container.zero(start, min(end, container.size), now_ns)
            if size > container.size:
                container.truncate(size, now_ns)
            opened.written_by(None)
            self._changed_through(opened)

    def seek(self, opened: OpenFile, offset: int, whence: int) -> MaybeAwaitable[int]:
        if not isinstance(opened, Session):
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
        """Clone a range, except in containers: the kernel copies local files as fast as the vfs
        could."""
        if isinstance(source, Session) or isinstance(target, Session):
            raise TideError(Code.NOT_SUPPORTED, "cloning a file in the file cache")
        return self._pages.copy(source, target, source_offset, target_offset, length)

    # --- appends

    async def _send_tails(self, file: File) -> None:
        """Send the unsent appends to a file."""
        for container in self._containers.changed(file.inode):
            if self._tails.of(container) is not None:
                await self.publisher.publish(file, container)

    async def _switch_to_newest(self, file: File, old: Container) -> None:
        """Move appending handles to the newest version, after other clients have changed the file
        too. Nothing writes to the old version meanwhile."""
        newest = await self._fetcher.open(file)
        for opened in self._open_files.handles.all():
            if not isinstance(opened, Session) or opened.container is not old:
                continue
            if opened.append and not opened.is_passthrough:
                self._containers.enter(newest)
                opened.container = newest
                self._containers.leave(old)
        self._containers.leave(newest)

    async def _send_tails_forever(self) -> None:
        """Send appended data promptly, as in other modes, even if the file stays open."""
        while True:
            await self.appended.wait()
            self.appended = trio.Event()
            await trio.sleep(APPEND_LOCK_HOLD_MS / 1000)
            for container in self._tails.all():
                file = self._files.peek(container.inode)
                if not container.changed or file is None:
                    self._tails.forget(container)
                elif self._is_offline or self._metadata.is_unlinked(file.inode):
                    continue
                else:
                    with suppress(TideError):  # the close reports the error
                        await self._send_tails(file)

    # --- locks

    def before_lock(self, opened: OpenFile) -> Awaitable[None] | None:
        """Publish before locking: a lock acts as if the file were closed and reopened."""
        if not isinstance(opened, Session) or not opened.container.changed:
            return None
        return self.publisher.publish(opened.file, opened.container)

    async def lock_granted(self, opened: OpenFile, answer: LockAnswer) -> None:
        await self._pages.lock_granted(opened, answer)
        if not isinstance(opened, Session):
            return
        before, newest = opened.container, await self._fetcher.open(opened.file)
        if opened.is_passthrough and before is not newest:
            try:
                await self._renew(opened.file, before, newest)
            finally:
                self._containers.leave(newest)
            return
        opened.container = newest
        self._containers.leave(before)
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

    async def before_unlock(self, file: File) -> None:
        for container in self._containers.changed(file.inode):
            try:
                await self.publisher.publish(file, container)
            except TideError as error:
                self._containers.abandon(container, str(error))  # after the unlock it is too late
                raise
        await self._pages.before_unlock(file)

    # --- the mount

    def start(self, nursery: trio.Nursery) -> None:
        """Renew leases, publish what an earlier mount has left, and name containers."""
        self._leases.confirm_in(nursery)
        if self._local is not None:
            nursery.start_soon(self._send_tails_forever)
        self._recovery.start(nursery)
        nursery.start_soon(self.publisher.name_forever)
        self._pages.start(nursery)

    async def close(self) -> list[TideError]:
        for container in self._containers.all_changed():
            file = self._files.peek(container.inode)
            if file is not None:
                try:
                    await self.publisher.publish(file, container)
                except TideError as error:
                    file.report_loss(error)
        failures = await self._pages.close()
        await self.publisher.name_containers()
        return failures
