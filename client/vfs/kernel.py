"""Tracks and invalidates what the kernel caches of a mount."""

from collections.abc import Awaitable, Iterable

from ...fs.attributes import Attributes
from ..file_io.file import File
from ..servers.maybe_awaitable import MaybeAwaitable
from .interface import KernelCaches, LeasedCaches, OpenedFile

GROWN_MAX = 4_096


class Kernel:
    """The kernel's caches, once there is a driver."""

    def __init__(self, *, leases: bool) -> None:
        """``leases``: the mode has leases, so the kernel may cache under them."""
        self.caches: KernelCaches | None = None
        self.leased: LeasedCaches | None = None
        """The kernel's caches, if they are used under leases."""
        self.grown: dict[int, None] = {}
        """Without leases, the files that other mounts have extended since their last open."""
        self._leases = leases

    def attach(self, caches: KernelCaches | None) -> None:
        """Use the caches of a driver; None after the driver has stopped."""
        self.caches = caches
        self.leased = caches.leases if self._leases and caches is not None else None

    @property
    def reads_files(self) -> bool:
        """Whether the kernel may read a ``LocalFile`` directly."""
        return self.caches is not None and self.caches.reads_files

    def invalidate_attributes(self, inode: int) -> None:
        """Invalidate the attributes of an inode immediately."""
        if self.caches is not None:
            self.caches.invalidate_inode(inode, attributes_only=True)

    async def invalidate_inode(self, inode: int) -> None:
        """Invalidate the attributes and pages of an inode, and wait for completion."""
        if self.caches is not None:
            await self.caches.invalidate_inode_and_wait(inode)

    def appended(
        self, file: File, assumed_end: int, offset: int, length: int
    ) -> MaybeAwaitable[int]:
        """The reply to a write(2) that has appended ``length`` bytes at ``offset``.

        The kernel assumes that the data is at ``assumed_end``, and requests the file's size at the
        next read. It ignores the reply if an invalidation comes between that request and its reply.
        So the invalidation is completed before the write is answered.
        """
        file.is_longer_in_kernel = offset < assumed_end
        if offset == assumed_end or self.caches is None:
            return length
        return self._appended_elsewhere(file, length)

    async def _appended_elsewhere(self, file: File, length: int) -> int:
        if self.caches is not None:
            await self.caches.invalidate_unlocked_pages(file.inode)
        return length

    def changed_elsewhere(self, old: Attributes | None, new: Attributes, own: int) -> None:
        """Record newer attributes of a file that was not leased. ``own``: they answer a change of
        this mount. Under leases, the driver raises the kernel's size at the next GETATTR, which
        precedes every open."""
        if self.leased is not None:
            if old is None or old.size < new.size:
                self.leased.has_grown(new.inode)
            if old is None or (old.mode, old.uid, old.gid) != (new.mode, new.uid, new.gid):
                self.leased.has_new_permissions(new.inode)
        elif self.caches is not None and old is not None and old.size < new.size and not own:
            self.grown[new.inode] = None
            if len(self.grown) > GROWN_MAX:
                del self.grown[next(iter(self.grown))]

    async def extend(self, file: File) -> None:
        """Raise the kernel's size to that of a file."""
        size = file.size
        if self.caches is not None and size:
            await self.caches.extend(file.inode, size)
        if file.size <= size:
            self.grown.pop(file.inode, None)

    def invalidate(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate what the kernel has cached for these inodes. If an awaitable is returned, the
        invalidation is complete only after it has been awaited."""
        leased = self.leased
        return None if leased is None else leased.forget(inodes)

    def invalidate_all(self, opened: Iterable[File]) -> None:
        """Invalidate the caches of all inodes, without waiting. Mappings and splice(2) use the
        pages of the ``opened`` files without checking attributes."""
        if self.leased is not None:
            self.leased.forget_all(file.inode for file in opened)

    # --- the page cache under leases. All pages of a file must be of its current data version, for
    # read(2) and for splice(2)

    def has_current_pages(self, file: File) -> bool:
        """Whether the kernel has pages of a file that is being opened, all of the current
        version."""
        assert self.leased is not None
        return self.leased.pages_version(file.inode) == file.version

    def pages_filled(self, file: File) -> None:
        """Record that the kernel receives data of the file's current version."""
        if self.leased is not None and file.paged:
            self.leased.note_pages(file.inode, file.version)

    def invalidate_old_pages(self, file: File) -> bool:
        """Invalidate pages of another version. Returns whether there are any."""
        if self.leased is None or self.leased.pages_version(file.inode) in (None, file.version):
            return False
        self.leased.invalidate_pages(file.inode)
        return True

    def invalidate_pages(self, file: File) -> None:
        """Invalidate all pages, after a local change that the data version does not show yet."""
        if self.leased is not None and self.leased.pages_version(file.inode) is not None:
            self.leased.invalidate_pages(file.inode)

    def without_old_pages(self, file: File, opened: OpenedFile) -> MaybeAwaitable[OpenedFile]:
        """The reply to an open(2), once the kernel has no pages of another version for splice(2) to
        read."""
        if opened.direct_io or not self.invalidate_old_pages(file):
            return opened
        return self._when_invalidated(file, opened)

    async def _when_invalidated(self, file: File, opened: OpenedFile) -> OpenedFile:
        if self.leased is not None:
            await self.leased.wait_pages_invalidated(file.inode)
        return opened
