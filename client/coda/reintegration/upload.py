"""Uploads, compares and merges the data of locally written files."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

from ....fs.attributes import Attributes, Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import MERGED_MAX_BYTES
from ....fs.messages.meta import CreateUnnamed
from ...cache.intervals import Range
from ...file_io.file import File
from ...vfs.core import Core
from ...wholefile.container import Container, aligned, checksum_of_all, copy_into, exactly, pieces
from ...wholefile.store import Containers
from ..disconnected.offline_log import OfflineLog
from ..disconnected.records import Extent
from .owners import create_inode
from .resuming import ResumingTransfers, Uploader

_UNREADABLE = frozenset({Code.BAD_CHECKSUM, Code.NO_CHUNK, Code.DEVICE_ERROR, Code.CORRUPT})
"""Errors that mean that the local or remote data is lost."""


class Appended(NamedTuple):
    """The state of a local append: the previous size of the file, and ``Base.sent``."""

    before_bytes: int
    sent: tuple[Extent, ...]


class Merged(NamedTuple):
    """A file with the text that both sides have appended. ``is_newest``: the local file has the
    same contents; otherwise it was written again during the upload."""

    attributes: Attributes
    is_newest: bool


class Uploads:
    """Sends the containers of local inodes through a separate client, ``core``."""

    def __init__(
        self, core: Core, containers: Containers, log: OfflineLog, uploader: Uploader
    ) -> None:
        self._core = core
        self._containers = containers
        self._log = log
        self._transfers = ResumingTransfers(core, uploader)
        self._sent: dict[int, int] = {}
        """By inode, the local data version that was sent with the current change."""

    def has(self, inode: int) -> bool:
        """Whether a file has a container."""
        return self._containers.newest(inode) is not None

    def size(self, inode: int) -> int:
        """The size of the local data of a file, including writes that are not logged yet."""
        container = self._containers.newest(inode)
        return 0 if container is None else container.size

    async def ancestor(self, inode: int, before: Attributes) -> str:
        """The path of a file's base contents: see ``Conflict.base``."""
        return await self._containers.ancestor(inode, before)

    def version(self, inode: int) -> int:
        """The local data version that was just sent, which need not be the newest; 0: the file was
        still being written."""
        return self._sent.get(inode, 0)

    def is_sent(self, inode: int) -> bool:
        """Whether the newest data has already been sent."""
        container = self._containers.newest(inode)
        if container is None or container.changed:
            return False
        base = self._log.base(inode)
        before = 0 if base is None else base.sent_version
        return 0 < container.version in (self._sent.get(inode), before)

    def was_sent(self, inode: int, version: int) -> None:
        """Record that the servers have the data of this version."""
        self._sent[inode] = version

    def done(self) -> None:
        """Store the sent versions in the log, once the current change is complete."""
        for inode, version in self._sent.items():
            self._log.was_sent(inode, version)
        self._sent.clear()

    async def publish(self, inode: int, now: Attributes, mtime_ns: int) -> Attributes:
        """Replace the contents of a file whose remote version is ``now``. LAYOUT_CHANGED if that
        version has changed, STALE_HANDLE if the local data was just removed, CORRUPT if it is
        damaged."""
        container = self._containers.newest(inode)
        if container is None:
            raise TideError(Code.STALE_HANDLE, f"inode {inode} was just removed locally")
        if not (container.verified or await self._containers.verify(container)):
            raise TideError(Code.CORRUPT, "the cached data")
        if not container.changed or container.mtime_ns is None:
            container.mtime_ns = mtime_ns  # it may have been set after the last write
        async with self._transfers.frozen(container) as view:
            published = await self._publish(view, now)
        if view.changed:
            self._sent.pop(inode, None)
        else:
            self.was_sent(inode, view.version)
        return published

    async def _publish(self, container: Container, now: Attributes) -> Attributes:
        file = self._core.files.get(now)
        reply, _ = await self._transfers.publish(file, container, base=now.data_version, sync=True)
        return reply.attributes

    @asynccontextmanager
    async def unnamed(
        self, inode: int, request: CreateUnnamed, mtime_ns: int
    ) -> AsyncIterator[Attributes]:
        """Upload to a new, linkable unnamed file, so that no client sees partial contents."""
        reply = await create_inode(self._core.meta, request)
        file = self._core.open_files.open_created(reply.attributes)
        try:
            yield await self.publish(inode, reply.attributes, mtime_ns)
        finally:
            self._core.open_files.released(file)

    async def quarantine(self, inode: int) -> str:
        """Quarantine the data of a file for the user, and return its path in the cache directory.
        The file then shows the remote contents."""
        container = self._containers.newest(inode)
        if container is None:
            return ""
        if container.openings:  # open handles continue to use it
            container = await self._copy(container)
        await container.sync()
        return self._containers.quarantine(container)

    async def _copy(self, container: Container) -> Container:
        copy = self._containers.make(container.inode, 0)
        async with container.write_lock:
            await copy_into(container, copy)
        if not container.changed:
            self._containers.settle(container, 0, None)
        return copy

    # --- comparing

    async def is_equal(self, inode: int, remote: Attributes) -> bool:
        """Whether a remote file has the same contents as the local version."""
        container = self._containers.newest(inode)
        size = 0 if container is None else container.size
        if remote.kind is not Kind.FILE or remote.size != size:
            return False
        if container is None or not size:
            return True
        file = self._core.files.get(remote)
        try:
            async with self._transfers.frozen(container) as view:
                if view.size != size:
                    return False
                for start, end in pieces(await self._either_stored(file, view)):
                    ours = await exactly(view, start, end)
                    if bytes(ours) != await self._theirs(file, remote, start, end):
                        return False
                if file.version != remote.data_version:
                    raise TideError(Code.LAYOUT_CHANGED, f"inode {remote.inode}")
                if not view.changed:
                    self.was_sent(inode, view.version)
        except TideError as error:
            if error.code in _UNREADABLE:
                return False
            raise
        return True

    async def _either_stored(self, file: File, container: Container) -> list[Range]:
        """The ranges that are not holes in both versions."""
        ours = list(container.data)
        theirs = [] if container.is_whole else await self._transfers.stored(file, container.size)
        return list(aligned(ours + theirs, container.size))

    async def _theirs(self, file: File, remote: Attributes, start: int, end: int) -> bytes:
        """Read a range of a remote file; LAYOUT_CHANGED if it changes meanwhile."""
        found = b"".join(await self._core.reader.fetch(file, start, end))
        if file.version != remote.data_version:
            raise TideError(Code.LAYOUT_CHANGED, f"inode {remote.inode}")
        return found

    # --- merging

    async def append(
        self,
        inode: int,
        remote: Attributes,
        appended: Appended,
        mtime_ns: int,
        version: int,
        sending: Callable[..., None],
    ) -> Merged | None:
        """If both sides have only appended text to a file, add the local text after the remote
        text. Otherwise return None.

        The result also becomes the newest local contents, as ``version``, unless the file was
        written again meanwhile. ``sending`` is called with the extents of ``Base.sent`` before
        text is sent.
        """
        container = self._containers.newest(inode)
        before_bytes, sent = appended
        if container is None or not _may_be_appended(container, remote, appended):
            return None
        read_version = container.version
        file = self._core.files.get(remote)
        try:
            async with container.write_lock:
                ours = bytes(await exactly(container, 0, container.size))
            theirs = await self._theirs(file, remote, 0, remote.size)
        except TideError as error:
            if error.code in _UNREADABLE:
                return None
            raise
        tail = ours[before_bytes:]
        if ours[:before_bytes] != theirs[:before_bytes] or b"\0" in tail + theirs[before_bytes:]:
            return None
        if theirs.endswith(tail) and remote.mtime_ns == mtime_ns:
            sent = (Extent(len(theirs) - len(tail), len(tail)),)  # the reply was lost
        arrived, tail = _split(tail, theirs, sent)
        if not (arrived or before_bytes):
            return None
        content = theirs + tail
        merged = self._new(inode, content, version)
        merged.mtime_ns = mtime_ns if tail else remote.mtime_ns
        try:
            if tail:
                sending(*arrived, Extent(len(theirs), len(tail)))
            published = await self._publish(merged, remote) if tail else remote
            is_same = self._containers.newest(inode) is container and not container.changed
            is_newest = is_same and container.version == read_version
            if is_newest:
                self._containers.settle(merged, version, checksum_of_all(content))
                self._containers.prefer(merged)
                self.was_sent(inode, version)
        finally:
            self._containers.leave(merged)
        return Merged(published, is_newest)

    def _new(self, inode: int, content: Buffer, version: int) -> Container:
        """Create a container that does not survive a restart. The local version stays valid until
        the servers have the merged one."""
        container = self._containers.make(inode, version)
        container.put(0, [content])
        self._containers.settle(container, version, None)
        return container


def _split(tail: bytes, theirs: bytes, sent: tuple[Extent, ...]) -> tuple[list[Extent], bytes]:
    """The extents of the remote text that hold the beginning of ``tail``, and the rest of it."""
    arrived = []
    for extent in sent:
        if theirs[extent.at : extent.at + extent.length] != tail[: extent.length]:
            break
        arrived.append(extent)
        tail = tail[extent.length :]
    return arrived, tail


def _may_be_appended(container: Container, remote: Attributes, appended: Appended) -> bool:
    """Whether both sides may have appended. An empty base does not qualify, unless this mount has
    sent something. Nor does a locally open file, whose writer would overwrite the result."""
    return (
        bool(appended.before_bytes or appended.sent)
        and appended.before_bytes < min(container.size, remote.size)
        and container.size + remote.size <= MERGED_MAX_BYTES
        and not (container.changed or container.openings)
    )
