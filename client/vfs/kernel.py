"""What the kernel caches of a mount, and how that is invalidated."""

from collections.abc import Awaitable, Iterable

import trio

from ...fs.limits import KERNEL_BYTES_TIMEOUT_MS
from ..file_io.file import File
from ..servers.maybe_awaitable import MaybeAwaitable
from .interface import MIXED, KernelCaches, LeasedCaches, Opened


class Kernel:
    """The kernel's caches, as soon as there is a driver."""

    def __init__(self, *, leases: bool) -> None:
        """``leases``: the mode has them, so the kernel may cache under them."""
        self.caches: KernelCaches | None = None
        self._leases = leases

    @property
    def leased(self) -> LeasedCaches | None:
        """The kernel's caches, if they are used under promises."""
        return self.caches.leases if self._leases and self.caches is not None else None

    @property
    def reads_files(self) -> bool:
        """Whether the kernel may read a ``LocalFile`` directly."""
        return self.caches is not None and self.caches.reads_files

    def invalidate_attributes(self, inode: int) -> None:
        """Invalidate the attributes of an inode, at once."""
        if self.caches is not None:
            self.caches.invalidate_inode(inode, attributes_only=True)

    async def invalidate_inode(self, inode: int) -> None:
        """Return when the kernel has invalidated attributes and pages of an inode."""
        if self.caches is not None:
            await self.caches.forget_inode(inode)

    def appended(
        self, file: File, believed_end: int, offset: int, length: int
    ) -> MaybeAwaitable[int]:
        """The reply to a write(2) that has appended ``length`` bytes at ``offset``.

        The kernel assumes that they are at ``believed_end``, and asks for the file's size when it
        is next read. If an invalidation comes between that query and its reply, the kernel ignores
        the reply. So the invalidation is completed before the write is answered.
        """
        if offset == believed_end or self.caches is None:
            return length
        return self._appended_elsewhere(file, length)

    async def _appended_elsewhere(self, file: File, length: int) -> int:
        await self.invalidate_inode(file.inode)
        return length

    def invalidate(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate what the kernel has of these inodes. It is done at once, or when what is
        returned was awaited."""
        leased = self.leased
        return None if leased is None else leased.forget(inodes)

    def invalidate_all(self, paged: Iterable[File]) -> None:
        """The same for all inodes, without waiting. ``paged``: open files whose pages the kernel
        may have. It does not check attributes before splice(2) reads from those."""
        leased = self.leased
        if leased is not None:
            leased.forget_all()
            for file in paged:
                leased.forget_bytes(file.inode)


class KernelPages:
    """The pages of files in the kernel's page cache, in modes with promises. Those of one file must
    all be of its current data version, for read(2) and for splice(2)."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._read_unpaged: set[int] = set()
        """Open files that were read past the page cache, perhaps for a mapping: then the bytes are
        in it all the same."""

    def are_current(self, file: File) -> bool:
        """Whether the kernel has pages of a file that is being opened, and all are of its
        version."""
        leased = self._kernel.leased
        assert leased is not None
        if not file.paged:
            self.closed(file)
        return leased.bytes_version(file.inode) == file.version

    def filled(self, file: File) -> None:
        """The kernel gets bytes of the file's current version."""
        leased = self._kernel.leased
        if leased is None:
            return
        if file.paged:
            leased.keeps_bytes(file.inode, file.version)
        else:
            self._read_unpaged.add(file.inode)

    def closed(self, file: File) -> None:
        """What was read past the page cache may have been read for a mapping, and be in it: then
        the version of the pages is not known."""
        if file.inode in self._read_unpaged:
            self._read_unpaged.remove(file.inode)
            leased = self._kernel.leased
            if leased is not None:
                leased.keeps_bytes(file.inode, MIXED)

    def invalidate_old(self, file: File) -> bool:
        """Invalidate pages of another version; whether there are some."""
        leased = self._kernel.leased
        if leased is None or leased.bytes_version(file.inode) in (None, file.version):
            return False
        leased.forget_bytes(file.inode)
        return True

    def invalidate(self, file: File) -> None:
        """Invalidate all pages: bytes have changed here, and the data version does not show that
        yet."""
        leased = self._kernel.leased
        if leased is not None and leased.bytes_version(file.inode) is not None:
            leased.forget_bytes(file.inode)

    async def wait_invalidated(self, file: File) -> None:
        """Return when pages are invalidated, but do not wait for those that wait for other clients:
        read(2) does not use them, only a mapping and splice(2) do."""
        leased = self._kernel.leased
        if leased is not None:
            with trio.move_on_after(KERNEL_BYTES_TIMEOUT_MS / 1000):
                await leased.bytes_forgotten(file.inode)

    def without_old(self, file: File, opened: Opened) -> MaybeAwaitable[Opened]:
        """The reply to an open(2): without pages of another version in the kernel, also for
        splice(2)."""
        if opened.direct_io or not self.invalidate_old(file):
            return opened
        return self._when_invalidated(file, opened)

    async def _when_invalidated(self, file: File, opened: Opened) -> Opened:
        leased = self._kernel.leased
        if leased is not None:
            await leased.bytes_forgotten(file.inode)
        return opened
