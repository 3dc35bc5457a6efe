"""Uploads of the offline log: they block no application, and resume after an interruption.

An upload reads a frozen view of its container (`client/wholefile/frozen.py`). It writes the staging
file in steps of a few seconds, each synced and committed, so an interruption loses at most one step
(`partial_uploads.py`). It is interrupted as soon as the mount is disconnected.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress

from ....fs.errors import Code, TideError
from ....fs.limits import KIB, MIB
from ....fs.messages.meta import KeepUpload
from ...cache.intervals import IntervalSet, Range
from ...file_io.file import File
from ...vfs.core import Core
from ...wholefile.container import Container
from ...wholefile.frozen import Frozen, frozen
from ...wholefile.store import Containers
from ...wholefile.transfer import Transfers
from ..disconnected.connectivity import NS_PER_MS
from ..disconnected.local import Local
from ..disconnected.servers import DisconnectableServers
from .bases import LoggedBases
from .partial_uploads import PartialUploads, Progress
from .queries import UNREACHABLE
from .step_size import StepSize

log = logging.getLogger(__name__)

STEP_MS = 3_000
STEP_FIRST_BYTES = 256 * KIB
STEP_MAX_BYTES = 256 * MIB
RESUMABLE_AFTER_MS = 500
"""A shorter upload is cheaper to repeat than to make resumable."""


class Uploader:
    """The upload state of one mount, which outlives its reintegration sessions."""

    def __init__(
        self, local: Local, servers: DisconnectableServers, containers: Containers
    ) -> None:
        self.partial = PartialUploads(local)
        self.servers = servers
        self.containers = containers
        self.local = local
        self.tree = local.tree
        self._spoiled: set[int] = set()
        """Inodes whose last frozen view was spoiled."""

    @asynccontextmanager
    async def frozen(self, container: Container) -> AsyncIterator[Frozen]:
        """A frozen view of a file's newest container; STALE_HANDLE if it is no longer the
        newest."""
        while container.write_lock.locked():
            async with container.write_lock:
                pass
        if self.containers.newest(container.inode) is not container:
            raise TideError(Code.STALE_HANDLE, f"inode {container.inode} was just replaced locally")
        async with self.frozen_together([container]) as (view,):
            yield view

    @asynccontextmanager
    async def frozen_together(self, originals: Sequence[Container]) -> AsyncIterator[list[Frozen]]:
        """Frozen views of one instant; LAYOUT_CHANGED if a task holds one of the containers. After
        a spoiled view the next is a full local copy, so that even a constantly rewritten file is
        sent."""
        if any(one.write_lock.locked() for one in originals):
            raise TideError(Code.LAYOUT_CHANGED, "a file is busy")
        with ExitStack() as stack:
            views = [stack.enter_context(frozen(self.containers, one)) for one in originals]
            await _save_all([view for view in views if view.inode in self._spoiled])
            try:
                yield views
            except BaseException:
                self._spoiled.update(view.inode for view in views if view.is_spoiled)
                raise
            self._spoiled.difference_update(view.inode for view in views)


async def _save_all(views: list[Frozen]) -> None:
    """Copy the views in full, blocking writes meanwhile. Without disk space, fall back to
    copy-on-write."""
    with ExitStack() as held, suppress(TideError):
        for view in views:
            view.original.write_lock.acquire_nowait()
            held.callback(view.original.write_lock.release)
        for view in views:
            await view.save_all()


class ResumingTransfers(Transfers):
    """The transfers of one session of an ``Uploader``. ``core``: its client."""

    def __init__(self, core: Core, uploader: Uploader) -> None:
        super().__init__(
            core, LoggedBases(uploader.local, uploader.servers.numbers, uploader.containers)
        )
        self._uploader = uploader
        self._partial = uploader.partial
        self._meta = core.meta
        self._clock = core.clock
        self._step_size = StepSize(core.clock, STEP_FIRST_BYTES, STEP_MAX_BYTES, STEP_MS)
        self._staging: dict[int, File | None] = {}
        """By inode, its staging file; None: it is being written. Two changes must not share one,
        because the first Publish empties it."""

    async def stage(
        self, container: Container, beside: int, *, sync: bool
    ) -> tuple[File, int | None]:
        """Write a staging file. A frozen view is always synced, and its checksum is not computed.
        NOT_CACHED: the mount is disconnected. STALE_HANDLE: the file was removed meanwhile."""
        servers, what = self._uploader.servers, f"the upload of inode {container.inode}"
        servers.check_reachable(what)
        with servers.needs_servers(what):
            if not isinstance(container, Frozen):
                return await super().stage(container, beside, sync=sync)
            if container.inode in self._staging:
                raise TideError(Code.STALE_HANDLE, f"{what} is in progress already")
            self._staging[container.inode] = None
            session = self._meta.session
            try:
                source = self._staging[container.inode] = await self._stage(container, beside)
                return source, None
            except TideError as error:
                if error.code is Code.STALE_HANDLE and session != self._meta.session:
                    # With limited access, only a new client may open the staging file again.
                    raise TideError(Code.DISCONNECTED, f"{what} lost its session") from error
                if error.code not in UNREACHABLE:  # it must not count against a quota
                    await self._partial.discard(self._meta, container.inode)
                raise
            finally:
                if self._staging[container.inode] is None:
                    del self._staging[container.inode]

    async def drop(self, source: File) -> None:
        self._staging = {inode: one for inode, one in self._staging.items() if one is not source}
        await super().drop(source)

    async def _stage(self, view: Frozen, beside: int) -> File:
        progress = self._partial.resume(view)
        source = None if progress is None else await self._adopt(progress)
        if progress is not None and source is not None:
            remaining = progress.remaining(view)
            log.info(
                "inode %d: resuming the upload after %d bytes", view.inode, progress.done.bytes
            )
        else:
            await self._partial.discard(self._meta, view.inode)
            source, remaining = await self.begin(view, beside)
            progress = Progress(view.original, source.inode, IntervalSet(view.data))
            for start, end in remaining:
                progress.done.remove(start, end)
        try:
            await self._partial.before_writing(view)
            await self._write_in_steps(view, source, progress, remaining)
        except BaseException:
            await self.drop(source)
            raise
        return source

    async def _adopt(self, progress: Progress) -> File | None:
        """Open the staging file of an earlier attempt; None if the servers no longer have its
        data."""
        try:
            reply = await self._meta.call(KeepUpload(progress.source))
        except TideError as error:
            if error.code in UNREACHABLE:
                raise
            return None
        source = self._open_files.open_created(reply.attributes)
        if reply.attributes.size >= max(1, progress.source_size):  # else it was published
            return source
        await self.drop(source)
        return None

    async def _write_in_steps(
        self, view: Frozen, source: File, progress: Progress, remaining: list[Range]
    ) -> None:
        began_ns, dentry = self._clock.monotonic_ns(), self._uploader.tree.entry(view.inode)
        remaining.reverse()
        while True:
            step = _take(remaining, self._step_size.bytes)
            await self._write_step(view, source, progress, step)
            is_kept = self._partial.has(view.inode)
            if is_kept or self._clock.monotonic_ns() - began_ns >= RESUMABLE_AFTER_MS * NS_PER_MS:
                self._partial.note(view, progress)
                with suppress(TideError):  # the file then lasts as long as the session
                    await self._meta.call(KeepUpload(source.inode))
            if not remaining:
                return
            self._check_wanted(view.inode, dentry)

    async def _write_step(
        self, view: Frozen, source: File, progress: Progress, step: list[Range]
    ) -> None:
        new = [gap for start, end in step for gap in progress.doubtful.gaps(start, end)]
        for start, end in new:
            progress.doubtful.add(start, end)
        with self._step_size.step(sum(end - start for start, end in step)):
            await self.write(view, source, step, overwrites=progress.stale)
            await self._writer.flush(source, sync=True)
        for start, end in new:
            progress.doubtful.remove(start, end)
        for start, end in step:
            progress.done.add(start, end)
            progress.stale.remove(start, end)
        progress.source_size = source.server_size

    def _check_wanted(self, inode: int, dentry: tuple[int, bytes] | None) -> None:
        """STALE_HANDLE if the file was removed. If another file has taken its name, the upload
        continues: otherwise a file that is saved often would never arrive."""
        if self._uploader.containers.newest(inode) is not None:
            return
        if dentry is None or not self._uploader.tree.find(*dentry):
            raise TideError(Code.STALE_HANDLE, f"inode {inode} was just removed locally")


def _take(remaining: list[Range], count: int) -> list[Range]:
    """Remove at most ``count`` bytes from ranges in descending order, the lowest ones first."""
    taken = []
    while remaining and count:
        start, end = remaining.pop()
        stop = min(end, start + count)
        if stop < end:
            remaining.append((stop, end))
        taken.append((start, stop))
        count -= stop - start
    return taken
