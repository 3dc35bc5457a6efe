"""Makes the kernel adopt the size of a file that another mount has changed.

read(2) through the page cache and lseek(2) with SEEK_END request invalid attributes, and then use
the size in the kernel's inode, not the size in the reply. The kernel discards the reply if a
notification or another reply about the inode has come since the request was created
(fs/fuse/inode.c, ``attr_version`` in ``fuse_change_attributes``), and the call continues with the
old size. The client cannot tell whether that has happened, so it takes two precautions:

- The first reply with a size is not cacheable, so that a recall needs no notification, which could
  overtake the reply.
- Before that reply, a notification raises the kernel's size. No notification can lower the size,
  but a short reply to READ does.
"""

from ...fs.attributes import Attributes, Kind
from ..vfs.interface import Known
from .kernel_cache import NOTHING, KernelCache
from .notifications import KernelNotifier


class FileSizes:
    """Sends the size of each version of a file to the kernel once."""

    def __init__(self, kernel: KernelNotifier, cached: KernelCache) -> None:
        self._kernel = kernel
        self._cached = cached

    def is_new(self, attributes: Attributes) -> bool:
        """Whether the kernel may have another size for a file."""
        if self._cached.is_immutable or attributes.kind is not Kind.FILE:
            return False
        sent = self._cached.inodes.get(attributes.inode, NOTHING).sent_size
        return sent != (attributes.data_version, attributes.size)

    async def send(self, known: Known) -> Known:
        """Return the reply to a GETATTR once the kernel's size is at least the size in the reply.
        The kernel must have no pages of an earlier version."""
        attributes = known.attributes
        record = self._cached.inodes[attributes.inode]
        if attributes.size:
            await self._kernel.extend(attributes.inode, attributes.size)
        record.sent_size = attributes.data_version, attributes.size
        return known
