"""The attributes of files that may be open in an older version, and their truncation."""

from functools import partial

from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.limits import FILE_MAX_BYTES
from ..servers.future import settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.core import Core
from ..vfs.interface import Known, NewAttributes
from ..vfs.paged_files import PagedFiles
from .appends import Appends
from .copies import Copies
from .edits import ContainerEdits
from .open_container import OpenContainer, has_copy
from .publish import Publisher
from .recovery import Recovery


class WholeAttributes:
    """``getattr`` and ``setattr`` of ``FileContents``."""

    def __init__(
        self,
        core: Core,
        pages: PagedFiles,
        copies: Copies,
        publisher: Publisher,
        appends: Appends,
        recovery: Recovery,
        edits: ContainerEdits,
    ) -> None:
        self._pages = pages
        self._copies = copies
        self._publisher = publisher
        self._appends = appends
        self._recovery = recovery
        self._edits = edits
        self._containers = copies.containers
        self._opening = copies.opening
        self._fetcher = copies.fetcher
        self._clock = core.clock
        self._files = core.files
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._open_files = core.open_files
        self._privileges = core.privileges

    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """With a ``handle``, return the attributes of the open version. The kernel has one size per
        node, so this applies only if all handles of the node have the same version open."""
        opened = None if handle is None else self._open_files.handles.get(handle)
        known = self.of_inode(inode, handle)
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

    def of_inode(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """Get attributes. An open file that was removed while the mount was offline is fully
        cached, and behaves like any other unlinked file."""
        known = self._pages.getattr(inode, handle)
        if not self._publisher.needs_copies:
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
            return self.truncate_by_name(inode, new, new.size)
        if opened.is_appender and not self._metadata.is_unlinked(inode):
            return self._truncate_log(opened, new, new.size)
        truncated = self._edits.change(
            opened, new.size, new.size, partial(self._edits.truncate, opened, new.size)
        )
        return then(truncated, lambda _: self._set_rest(inode, new, handle))

    async def _truncate_log(self, opened: OpenContainer, new: NewAttributes, size: int) -> Known:
        """Publish an appender's truncation at once, so that its later writes remain appends."""
        opened.written_by(None)
        known = await self.truncate_by_name(opened.file.inode, new, size)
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

    async def truncate_by_name(self, inode: int, new: NewAttributes, size: int) -> Known:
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
            if size and self._publisher.sends_appends:
                await self._appends.collect(file)
            # An open in progress may start to use the container, which rules out a bypass.
            await self._opening.wait_none(inode)
            if self._fetcher.shared(file) is None and not self._publisher.truncates_copy(
                inode, size
            ):
                return await settled(
                    self._copies.bypass(inode, self._pages.setattr(inode, new, None))
                )
            container = await self._copies.container_for(file, empties=not size)
            try:
                await self._edits.wait_truncatable(container, size)
                is_rewritten = container.changed and not container.is_append
                container.truncate(size, self._clock.wall_ns())
                self._containers.prefer(container)
                if not is_rewritten or container.openings == 1:
                    await self._publisher.publish(file, container)
            except TideError as error:
                # No other handle is left whose close would publish the container.
                if container.changed and container.openings == 1:
                    self._publisher.abandon(container, error)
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
