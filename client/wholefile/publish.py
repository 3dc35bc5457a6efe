"""Publishing: atomically makes a changed container the contents of its file.

Under a write lease, a file is published locally first (`client/modlog/write_back.py`), and is sent
soon after with the other changes.

In session semantics the last close replaces what other clients have published since the open. That
is acceptable for a short overlap, but not for a laptop that was offline for a day. So a container
that was open across an interruption is published only over its base version. In any other case it
goes through the offline log, which preserves both versions.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from functools import partial

import trio

from ...fs.attributes import Attributes, was_only_invalidated
from ...fs.errors import Code, TideError
from ...fs.limits import BUFFERED_FILE_MAX_BYTES, INLINE_MAX_BYTES, MERGED_MAX_BYTES, WRITE_BACK_MS
from ...fs.messages.meta import Node, Publish
from ..cache_format import LOCAL_VERSIONS
from ..coda.disconnected.records import Doubt, Origin
from ..file_io.file import File
from ..servers.future import Future
from ..servers.session import fenced
from ..vfs.core import Core
from .container import Container, checksum_of_all, checksum_read, copy_into, exactly
from .delta.bases import MountBases
from .session import has_copy
from .store import SMALL_BYTES, Containers
from .tails import Tail
from .transfer import InDoubtError, Transfers


class BaseVersions:
    """The containers of one mount that were open across a disconnection or session expiry."""

    def __init__(self, core: Core) -> None:
        self._handles = core.open_files.handles
        self._metadata = core.metadata
        self._known: dict[Container, Attributes | None] = {}
        """For each container, the attributes of its base version if they were cached."""

    def interrupted(self) -> None:
        """Record the open containers when the mount goes offline, reconnects or loses its
        session."""
        self._known = {one: known for one, known in self._known.items() if one.openings}
        for opened in self._handles.all():
            if not has_copy(opened):
                continue
            container = opened.container
            cached = self._metadata.attributes.peek(container.inode)
            if cached is not None and cached.attributes.data_version == container.version:
                self._known[container] = cached.attributes
            else:
                self._known.setdefault(container, None)

    def opened(self, container: Container) -> None:
        """Handle an open. A container that was not already open has the current version."""
        if container.openings == 1 and not container.changed:
            self._known.pop(container, None)

    def export(self) -> dict[str, Attributes | None]:
        """The base versions by path, for a successor."""
        return {
            one.path: known for one, known in self._known.items() if one.openings or one.changed
        }

    def inherit(self, container: Container, known: Attributes | None) -> None:
        """Adopt one base version of a predecessor."""
        self._known[container] = known

    def is_checked(self, container: Container) -> bool:
        """Whether a publication of the container must name its base version."""
        return container in self._known

    def may_write_back(self, container: Container) -> bool:
        """Whether the write-back log may publish the container. That log compares the version on
        the servers with the cached one."""
        if container not in self._known:
            return True
        cached = self._metadata.attributes.get_valid(container.inode)
        return cached is not None and cached.attributes.data_version == container.version

    async def current(self, container: Container) -> int:
        """The data version that the container may replace; LAYOUT_CHANGED if another client has
        changed the file."""
        inode, attributes = container.inode, self._metadata.attributes
        if attributes.get_valid(inode) is None:
            await self._metadata.fetch(inode)
        if container.version > LOCAL_VERSIONS:  # a later offline version has superseded it
            container.version = 0
        cached, before = attributes.peek(inode), self._known.get(container)
        now = None if cached is None else cached.attributes
        if container.version and (now is None or now.data_version == container.version):
            return container.version
        is_base = before is not None and before.data_version == container.version
        if now is not None and before is not None and is_base and was_only_invalidated(before, now):
            return now.data_version
        raise TideError(Code.LAYOUT_CHANGED, f"inode {inode} was changed while it was open")


FULL = frozenset({Code.NO_SPACE, Code.OVER_QUOTA})
_NO_SERVERS = frozenset({Code.NOT_CACHED, Code.TIMED_OUT, Code.UNAVAILABLE})
"""Errors that mean that no metaserver or no chunkserver is reachable."""


async def _complete(
    publish: Callable[[], Awaitable[None]], locked: AsyncExitStack, done: Future[None]
) -> None:
    failure: TideError | None = TideError(Code.DEVICE_ERROR, "the file system is being unmounted")
    try:
        async with locked:
            await publish()
        failure = None
    except TideError as error:
        failure = error
    finally:
        done.resolve(failure)


class Publisher:
    """Publishes all files of a mount."""

    def __init__(
        self,
        core: Core,
        containers: Containers,
        transfers: Transfers,
        overtaken: Callable[[File, Container], Awaitable[None]],
    ) -> None:
        self._containers = containers
        self._transfers = transfers
        self._delta_bases = MountBases(core.metadata, containers)
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._write_back = core.write_back
        self._deferred_writes = core.deferred_writes
        self._appender = core.locks.appender
        self._local = core.meta if core.mode.disconnects else None
        self._meta = core.meta
        self._leases = core.leases
        self._writer = core.writer
        self._clock = core.clock
        self._files = core.files
        self._nursery = core.backend.nursery
        self._uploads: dict[Container, Doubt] = {}
        self.bases = BaseVersions(core)
        self._tails = containers.tails
        self._overtaken = overtaken
        """Called when a tail was appended to a version other than the container's base."""

    def publish_locally(self, file: File, container: Container) -> bool:
        """Publish a container locally, without blocking. Return whether that was possible."""
        if container.write_lock.locked() or container in self._uploads:
            return False
        if self._local is not None and self._local.emulates:
            return self._store_at_once(file, container)
        return self._replace_locally(file, container)

    def _replace_locally(self, file: File, container: Container) -> bool:
        is_fit = container.is_whole and container.size <= BUFFERED_FILE_MAX_BYTES
        if container.kept or not is_fit or not self._is_at_rest(file):
            return False
        if not self._has_all(file, container) or not self.bases.may_write_back(container):
            return False
        content = container.content()
        # Write-back would send the whole file, where a delta upload can send less.
        if content is None or self._delta_bases.has_lookalike(container):
            return False
        if container.size > INLINE_MAX_BYTES:
            is_new = not file.size and not file.has_deferred
            if not is_new or not self._deferred_writes.write(
                file, 0, content, container.mtime_ns, container.written_ns
            ):
                return False
        else:
            request = Publish(
                file.inode, 0, container.size, container.mtime_ns, 0, container.written_ns
            )
            reply = self._write_back.do(request, [content])
            if reply is None:
                return False
            file.replace(reply.attributes)
            self._metadata.absorb(reply.attributes, own=True)
        if container.is_append:
            self._write_back.note_append()
        cached = self._attributes.peek(file.inode)
        assert cached is not None, "it is ours alone"
        self._containers.settle_unsent(
            container, cached.attributes.data_version, checksum_of_all(content)
        )
        self._containers.prefer(container)
        return True

    def _has_all(self, file: File, container: Container) -> bool:
        """Whether an appended container includes all appends of other clients."""
        tail = self._tails.of(container)
        known = self._attributes.peek(file.inode)
        if tail is None or known is None:
            return tail is None
        now = known.attributes
        return (now.data_version, now.size) == (container.version, tail.start)

    def _is_at_rest(self, file: File) -> bool:
        """Whether no other change of the file's data is in progress."""
        return not (file.modified or file.lost or file.locks.session or file.is_busy)

    async def publish(
        self, file: File, container: Container, *, base: int = 0, sync: bool = False
    ) -> None:
        """Publish a container: every later open(2) sees its content. ``base`` and ``sync``: see
        ``Transfers.publish``."""
        async with AsyncExitStack() as locked:
            await locked.enter_async_context(container.write_lock)
            publish = partial(self._publish, file, container, base=base, sync=sync)
            is_offline = self._local is not None and self._local.emulates
            if is_offline or self._tails.of(container) is None:
                return await publish()
            # Only the reply tells whether a tail must be sent again, so the task and the lock
            # outlive a cancelled caller.
            done: Future[None] = Future()
            self._nursery.start_soon(_complete, publish, locked.pop_all(), done)
        return await done

    async def _publish(self, file: File, container: Container, *, base: int, sync: bool) -> None:
        async with self._uploading(container):
            if not container.changed:
                return
            if await self._store_locally(file, container, always=container in self._uploads):
                return
            tail = self._tails.of(container)
            # a tail must reach current readers on other clients
            is_free = not (base or sync or tail)
            if is_free and self._replace_locally(file, container):
                return
            # If the old contents may be on stable storage, the new contents must get there first.
            sync = sync or container.kept or (file.server_size > 0 and tail is None)
            is_checked = not base and tail is None and self.bases.is_checked(container)
            try:
                with self._needs_servers(file):
                    await self._writer.store_deferred(file, None if container.size else 0)
                    if is_checked:
                        base = await self.bases.current(container)
                    if tail is None:
                        reply, checksum = await self._replace(file, container, base=base, sync=sync)
                    else:
                        await self._send_tail(file, container, tail, sync=sync)
            except TideError as error:
                is_conflict = is_checked and error.code is Code.LAYOUT_CHANGED
                always = is_conflict or error.code in _NO_SERVERS
                if await self._store_locally(file, container, always=always):
                    return
                if self._local is not None and error.code is Code.STALE_HANDLE:
                    keeps_copy = is_checked and not file.is_removed_locally
                    await self._give_up_removed(container, keeps_copy=keeps_copy)
                    return
                if isinstance(error, InDoubtError):  # it must not be applied twice
                    self._containers.abandon(container, str(error))
                self._metadata.failed(file.inode, error)
                raise
            if tail is not None:
                if not container.version and container.openings:
                    with suppress(TideError):  # the data has been sent
                        await self._overtaken(file, container)
                return
            await self._settle(container, reply.attributes, checksum)

    async def retain(self, file: File, container: Container) -> None:
        """Make changes that the servers have no space for outlast the mount: in the offline log if
        there is one, and otherwise as a synced container, which is still changed."""
        async with container.write_lock:
            if container.changed and not await self._store_locally(file, container, always=True):
                await self._containers.keep(container)

    async def _settle(
        self, container: Container, published: Attributes, checksum: int | None
    ) -> None:
        self._tails.forget(container)
        self._metadata.absorb(published, own=True)
        local = self._local if container.kept else None
        if local is not None:
            local.catch_up()  # after a kill, only the new version leads to the container
        self._containers.settle(container, published.data_version, checksum)
        self._containers.prefer(container)
        if self._local is not None and not container.is_whole:  # it is needed after a remount
            with suppress(TideError):
                container.fill()
                checksum = await checksum_read(container)
                self._containers.settle(container, container.version, checksum)
        if local is not None:  # or the writes count as unsent after a power loss
            with suppress(TideError):  # they are published
                await local.sync()

    async def _give_up_removed(self, container: Container, *, keeps_copy: bool) -> None:
        """Abandon a file that cannot be opened again: it was removed while the servers did not know
        that it was open, or was never created. ``keeps_copy``: report its data as a conflict."""
        if keeps_copy:
            copy = self._containers.make(container.inode, 0)
            await copy_into(container, copy)
            await copy.sync()
            self._containers.quarantine_outdated(copy)
        self._containers.settle(container, 0, None)

    def _begin_upload(
        self, container: Container, base_size: int, append_at: int | None = None
    ) -> None:
        """Have the next requests recorded, in case their replies are lost."""
        if self._local is not None:
            upload = Doubt([], Origin(container.version, base_size), container.size, append_at)
            self._uploads[container] = upload
            self._local.doubts.begin_upload(container.inode, upload, is_kept=container.kept)

    @asynccontextmanager
    async def _uploading(self, container: Container) -> AsyncIterator[None]:
        try:
            yield
        finally:
            # An interrupted append stays in doubt, and is completed through the offline log.
            upload = self._uploads.get(container)
            if upload and not (
                container.changed and upload.attempts and upload.append_at is not None
            ):
                self._end_upload(container)

    def _end_upload(self, container: Container) -> None:
        if self._local is not None and container in self._uploads:
            self._local.doubts.end_upload(container.inode, self._uploads.pop(container))

    def _needs_servers(self, file: File) -> AbstractContextManager[None]:
        if self._local is None:
            return nullcontext()
        return self._local.needs_servers(f"inode {file.inode}", publishes=True)

    async def log_writes(self, inode: int, *, appends: bool) -> None:
        """Implements ``LogWrites``."""
        file = self._files.peek(inode)
        for container in self._containers.changed(inode):
            if file is not None and (appends or self._tails.of(container) is None):
                await self.publish(file, container)

    async def _store_locally(
        self, file: File, container: Container, *, always: bool = False
    ) -> bool:
        """While offline, log the container as the contents of the file. Return whether it was
        logged. ``always``: log it even if connected, because the servers cannot take the data."""
        if self._local is None or not (always or self._local.emulates):
            return False
        container.fill()
        checksum = await self._tails.checksum(container)
        return self._store(file, container, checksum, always=always)

    def _store_at_once(self, file: File, container: Container) -> bool:
        """Log a small container synchronously: a task would cost more than the operation."""
        is_small = container.size <= SMALL_BYTES and self._tails.of(container) is None
        content = container.content() if is_small else None
        if content is None:
            return False
        container.fill()
        with suppress(TideError):  # the asynchronous path gets the error, and reports it
            return self._store(file, container, checksum_of_all(content))
        return False

    def _store(
        self,
        file: File,
        container: Container,
        checksum: int,
        *,
        always: bool = False,
    ) -> bool:
        assert self._local is not None
        self._containers.files.protect(container)
        upload = self._uploads.get(container)
        reply = self._local.store(
            file.inode,
            container.size,
            container.data.bytes,
            container.mtime_ns,
            Origin(container.version, container.version_size),
            always=always,
            doubt=upload if upload is not None and upload.attempts else None,
            is_append=container.is_append,
            written_ns=container.written_ns,
        )
        if reply is None:
            return False
        self._metadata.absorb(reply.attributes, own=True, leased=True)
        self._containers.settle(container, reply.attributes.data_version, checksum)
        self._end_upload(container)
        self._tails.forget(container)
        self._containers.prefer(container)
        return True

    async def _send_tail(self, file: File, container: Container, tail: Tail, *, sync: bool) -> None:
        """Append the tail of a container to the remote file. If other clients have changed the file
        too, the container then has no version; otherwise it has the new one."""
        checksum = await self._tails.checksum(container)
        if file.lost is not None:
            await file.lost.over.wait()
        # In mode ``coda``, the expiry of the session cancels this call instead.
        async with self._appender.stopped(file, appends=self._local is None):
            session = self._meta.session
            await self._leases.acquire_write_lease(file)
            is_exclusive = (file.version, file.size) == (container.version, tail.start)
            at, base = file.size, file.version
            self._begin_upload(container, tail.start, at)
            try:
                await self._write_tail(file, container, tail.start, at)
                await self._writer.flush(file, sync=sync)
            except BaseException as error:
                with trio.CancelScope(shield=True):
                    await self._writer.discard(file, min(at, file.server_size))
                if isinstance(error, TideError) and error.code in FULL:
                    # Only what was not committed remains to be appended.
                    version = file.version if is_exclusive else container.version
                    sent_bytes = max(0, file.server_size - at)
                    self._containers.rebase(container, version, tail.start + sent_bytes)
                    self._end_upload(container)
                elif isinstance(error, TideError) and self._local is None:
                    in_doubt = InDoubtError(Code.DEVICE_ERROR, f"an append is in doubt: {error}")
                    file.report_loss(in_doubt)
                    raise in_doubt from error
                raise
            # A reader may have recalled the lease.
            is_exclusive &= file.version == base + 1 or self._attributes.has_write_lease(file.inode)
            is_exclusive &= session == self._meta.session
            version = file.version if is_exclusive else 0
            self._containers.settle(container, version, checksum if is_exclusive else None)
            self._tails.forget(container)

    async def _write_tail(self, file: File, container: Container, begin: int, at: int) -> None:
        """Buffer the container's data after offset ``begin`` as writes to ``file`` at ``at``.

        A commit between two writes leaves a partial tail on the servers. So a tail of up to
        MERGED_MAX_BYTES takes one write.
        """
        for start in range(begin, container.size, MERGED_MAX_BYTES):
            stop = min(start + MERGED_MAX_BYTES, container.size)
            piece = await exactly(container, start, stop)
            if not self._writer.has_space(len(piece)):
                await self._writer.wait_space(len(piece))
            offset, mtime_ns = at + start - begin, container.mtime_ns or self._clock.wall_ns()
            if self._local is not None:
                file.write(offset, piece, mtime_ns)
            elif container.changed:
                offset = self._appender.write(file, piece, mtime_ns)
            else:  # it was abandoned meanwhile
                raise fenced(f"an append to inode {file.inode}")
            self._writer.written(file, offset)

    async def _replace(
        self, file: File, container: Container, *, base: int, sync: bool
    ) -> tuple[Node, int | None]:
        """Replace the contents, serialised with appends as truncate(2) is. Otherwise appends would
        go to the old end."""
        if container.size and not base:
            replaced = await self._replace_nothing(file, container, sync=sync)
            if replaced is not None:
                return replaced
        async with self._appender.stopped(file):
            return await self._replace_now(file, container, base=base, sync=sync)

    async def _replace_nothing(
        self, file: File, container: Container, *, sync: bool
    ) -> tuple[Node, int | None] | None:
        """Replace the contents of an empty file, which needs no append lock. None if it is not
        empty, or another client has changed it since."""
        async with file.writes.appending:
            cached = self._attributes.peek(file.inode)
            if cached is None or cached.attributes.size or self._appender.has_append_lock(file):
                return None
            version = cached.attributes.data_version
            try:
                return await self._replace_now(file, container, base=version, sync=sync)
            except TideError as error:
                if error.code is Code.LAYOUT_CHANGED:
                    return None
                raise

    async def _replace_now(
        self, file: File, container: Container, *, base: int, sync: bool
    ) -> tuple[Node, int | None]:
        if not container.changed:  # it was abandoned during the wait for the append lock
            raise fenced(f"a write to inode {file.inode}")
        self._begin_upload(container, container.version_size)
        ended = self._metadata.begin_change([file.inode])
        try:
            published = await self._transfers.publish(file, container, base=base, sync=sync)
            self._metadata.absorb(published[0].attributes, own=True)  # before the next prediction
            return published
        finally:
            ended()

    async def name_containers(self) -> None:
        """Give locally published containers their final names once the servers have them, so that
        they are found after a restart."""
        for container in self._containers.unsent():
            if not self._write_back.touches(container.inode):
                self._containers.sent(container)
                await trio.lowlevel.checkpoint()  # let other tasks run

    async def name_forever(self) -> None:
        """Call ``name_containers`` periodically."""
        while True:
            await trio.sleep(WRITE_BACK_MS / 1000)
            await self.name_containers()
