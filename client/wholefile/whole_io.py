"""The data of an open file: in its container, or in blocks if the handle has no container."""

import logging
import os
from collections.abc import Awaitable
from functools import partial

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import FILE_MAX_BYTES
from ..servers.future import settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.core import Core
from ..vfs.interface import Known, PagedRead
from ..vfs.open_files import OpenFile
from ..vfs.paged_files import PagedFiles
from .appends import Appends
from .closing import Closing
from .container import Container
from .copies import Copies
from .edits import ContainerEdits
from .open_container import OpenContainer, has_copy
from .publish import Publisher
from .whole_attributes import WholeAttributes

log = logging.getLogger(__name__)


class WholeIo:
    """Implements ``FileIo`` and ``FileRanges``."""

    def __init__(
        self,
        core: Core,
        pages: PagedFiles,
        copies: Copies,
        publisher: Publisher,
        appends: Appends,
        closing: Closing,
        edits: ContainerEdits,
        attributes: WholeAttributes,
    ) -> None:
        self._pages = pages
        self._copies = copies
        self._publisher = publisher
        self._appends = appends
        self._closing = closing
        self._edits = edits
        self._whole_attributes = attributes
        self._opening = copies.opening
        self._unsent_appends = copies.containers.unsent_appends
        self._handles = core.open_files.handles
        self._clock = core.clock
        self._kernel = core.kernel
        self._attributes = core.metadata.attributes
        self._merges_appends = core.merges_appends

    # --- read and write

    def begin_read(self, opened: OpenFile) -> MaybeAwaitable[PagedRead]:
        if not has_copy(opened):
            return self._pages.io.begin_read(opened)
        opened.is_paged = True
        self._protect_lock_holders(opened)

        def begun(attributes: Attributes) -> PagedRead:
            container = opened.container
            known = Known(container.as_opened(attributes), 0, 0)
            return PagedRead(known, (container.path, container.version))

        cached = self._attributes.peek(opened.file.inode)
        if (last := opened.attributes if cached is None else cached.attributes) is not None:
            return begun(last)  # reading a copy needs no server
        return then(
            self._whole_attributes.of_inode(opened.file.inode, None),
            lambda known: begun(known.attributes),
        )

    def _protect_lock_holders(self, opened: OpenContainer) -> None:
        """Refuse a read through the pages that a lock holder with a newer version may map. FUSE
        does not report mappings, and a store to an old page would publish all of it."""
        container = opened.container
        if container.has_own_node or container.openings >= opened.file.openings:
            return
        for other in filter(has_copy, self._handles.all()):
            if other.file is not opened.file or other.container is container:
                continue
            other.has_foreign_pages = True
            if other.has_locked and other.container.version > container.version:
                cause = (
                    f"inode {container.inode}: before Linux 6.6, an older version cannot be read"
                    " beside a newer one that was locked. Open the file again, or lock it"
                )
                log.warning("%s", cause)
                raise TideError(Code.STALE_HANDLE, cause)

    def read(self, opened: OpenFile, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        if not has_copy(opened):
            return self._pages.io.read(opened, offset, length)
        if opened.is_paged:  # the lock may have come during the read(2)
            self._protect_lock_holders(opened)
        container = opened.container
        length = min(length, container.size - offset)
        found = container.file.read_nowait(offset, length) if length > 0 else b""
        return self._read_later(opened, offset, length) if found is None else found

    async def _read_later(self, opened: OpenContainer, offset: int, length: int) -> Buffer:
        container = opened.container
        try:
            return await container.file.read(offset, length)
        except TideError:
            if not container.file.damage or not await self._copies.replace(opened, container):
                raise
        return await settled(opened.container.read(offset, length))

    def write(
        self, opened: OpenFile, offset: int, data: Buffer, *, append: bool
    ) -> MaybeAwaitable[int]:
        """fcntl(2) may have set or cleared O_APPEND since the file was opened."""
        file = opened.file
        if append:
            self._copies.follow(opened)
        if has_copy(opened):
            write = partial(self._write, opened, offset, data, append)
            start = FILE_MAX_BYTES if append else offset
            written = self._edits.change(opened, start, start + len(data), write)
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
        is_append = append and self._merges_appends
        if is_append:
            # Before the write, because appended data can start only in an unchanged container.
            self._unsent_appends.before_append(container)
            self._appends.wake()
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
        return self._publisher.sync(opened, data_only=data_only)

    def release(self, opened: OpenFile) -> Awaitable[None] | None:
        return self._closing.release(opened) if has_copy(opened) else None

    # --- ranges

    async def allocate(
        self, opened: OpenFile, start: int, end: int, *, zeroes: bool, extends: bool
    ) -> None:
        """Each publication stores a new version beside the old one, so it needs new space."""
        raise TideError(Code.NOT_SUPPORTED, "no space can be reserved for a file in the file cache")

    async def punch(self, opened: OpenFile, start: int, end: int) -> None:
        if not has_copy(opened):
            await self._copies.fetch_for(opened)
        assert has_copy(opened)
        zero = partial(self._zero, opened, start, end)
        await settled(self._edits.change(opened, start, end, zero))

    def _zero(self, opened: OpenContainer, start: int, end: int) -> None:
        container = opened.container
        container.zero(start, min(end, container.size), self._clock.wall_ns())
        opened.written_by(None)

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
