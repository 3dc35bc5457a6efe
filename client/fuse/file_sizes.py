"""Makes the kernel adopt the size of a file that another mount has changed.

Mappings, read(2) through the page cache and lseek(2) with SEEK_END use the size in the kernel's
inode, whereas stat(2) returns the size in the reply to its GETATTR. The kernel discards that reply
if a notification or another reply about the inode has come since the request was created
(fs/fuse/inode.c, ``attr_version`` in ``fuse_change_attributes``), and retains the old size. The
client cannot tell whether that has happened, so it takes two precautions:

- The first reply with a size is not cacheable, so that a recall needs no notification, which could
  overtake the reply.
- Before that reply, a notification raises the kernel's size. No notification can lower the size,
  but a short reply to READ does.

That notification makes the kernel discard the reply, and a permission check then uses the old mode
and owner (fs/fuse/dir.c, ``fuse_permission``). So new permissions are first sent without one.
"""

from mmap import PAGESIZE

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ..vfs.interface import Known
from .kernel_cache import NOTHING, KernelCache, RemoteFileChanges
from .notifications import KernelNotifier
from .unprocessed_replies import KernelReplies


class FileSizes:
    """Sends the size of each version of a file to the kernel once."""

    def __init__(self, kernel: KernelNotifier, cached: KernelCache, replies: KernelReplies) -> None:
        self._replies = replies
        self._kernel = kernel
        self._inodes = cached.inodes
        self._is_immutable = cached.is_immutable

    def has_grown(self, inode: int) -> None:
        """Record that another mount may have extended a file."""
        record = self._inodes.get(inode)
        if record is not None:
            record.remote = record.remote or RemoteFileChanges()
            record.remote.growths += 1

    def has_new_permissions(self, inode: int) -> None:
        """Record that the mode or owner of a file may have changed."""
        record = self._inodes.get(inode)
        if record is not None:
            record.remote = record.remote or RemoteFileChanges()
            record.remote.has_new_permissions = True

    def sends_permissions(self, inode: int, thread: int) -> bool:
        """Whether the reply that a thread is about to receive is the first with new permissions."""
        remote = self._inodes.get(inode, NOTHING).remote
        if remote is None or not remote.has_new_permissions:
            return False
        remote.has_new_permissions = False
        remote.permissions_thread = thread
        self._replies.sent(thread)
        return True

    def may_extend(self, inode: int, thread: int) -> None:
        """Record a request that holds the file's lock if it extends the file."""
        self._inodes[inode].resizer = thread

    def flushed(self, inode: int, thread: int) -> None:
        """Record a close(2), before which its thread has processed all replies."""
        if thread and self._inodes.get(inode, NOTHING).resizer == thread:
            self._inodes[inode].resizer = None

    def is_new(self, attributes: Attributes, thread: int, *, is_for_io: bool) -> bool:
        """Whether the kernel may have another size for a file than a thread is about to receive."""
        if self._is_immutable or attributes.kind is not Kind.FILE:
            return False
        record = self._inodes.get(attributes.inode, NOTHING)
        by_another = record.resizer is not None and (record.resizer != thread or not thread)
        sent = record.sent_version, record.sent_size
        is_unsent = sent != (attributes.data_version, attributes.size)
        has_grown = record.remote is not None and record.remote.growths > record.remote.sent_growths
        return has_grown or (is_unsent and (is_for_io or by_another))

    def check_read(self, length: int, data: Buffer) -> Buffer:
        """The reply to a READ of ``length`` bytes into pages. Read-ahead fails if it has a whole
        page beyond the end of the file, which the kernel requests only with an outdated size.

        The kernel pads a short reply with zeros, and retains its size if a notification or another
        reply about the inode has come since the request (fs/fuse/file.c,
        ``fuse_read_update_size``). After an error, a thread that needs one of the pages sends a new
        READ for that page. Only an error of that READ would reach the application (mm/filemap.c,
        ``filemap_update_page`` and ``filemap_fault``). With large folios, that READ can have
        several pages too, so no READ may fail.
        """
        if length - len(data) >= PAGESIZE and length > PAGESIZE and self._kernel.has_single_pages:
            raise TideError(Code.UNAVAILABLE, "read-ahead beyond the end of a truncated file")
        return data

    async def send(self, known: Known) -> Known:
        """Return the reply to a GETATTR once the kernel's size is at least the size in the reply.
        The kernel must have no pages of an earlier version."""
        attributes = known.attributes
        record = self._inodes[attributes.inode]
        remote = record.remote or RemoteFileChanges()
        growths = remote.growths
        if remote.permissions_thread:
            await self._replies.wait_processed(remote.permissions_thread)
            remote.permissions_thread = 0
        if attributes.size:
            await self._kernel.extend(attributes.inode, attributes.size)
        remote.sent_growths = max(remote.sent_growths, growths)
        record.sent_version = attributes.data_version
        record.sent_size = attributes.size
        return known
