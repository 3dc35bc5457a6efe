"""FUSE passthrough: the kernel reads cached whole files directly from local disk (Linux 6.9).

A read-only open file whose data is a file on a local disk can be *backed* by that file. Its read(2)
and mmap(2) then bypass the client, and return the data of the backing file regardless of the
inode's size and attributes. Nothing checks these reads, so a file is backed only once it is synced.

While a node has a backed open file, the kernel accepts no open file of that node that is unbacked
or has another backing file. Such an open therefore gets another *node* (`nodeids.py`): the request
fails with ESTALE, and Linux restarts open(2) and looks up the name again. An open of /proc/PID/fd/N
has no name to look up. If it is read-only, its second attempt gets the same backing file as the
others, but the client serves its read(2).

A backed file misses the stores to a mapping of another node until they are written back, and its
own mappings outlive its RELEASE. So only a mount that starts read-only uses passthrough, and it
never opens a file for writing. Without passthrough, readers and writers of one version share a
node, and only a later version gets another.
"""

import errno
import fcntl
import logging
import os
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.limits import BACKING_FILES_IDLE_MAX
from ..takeover_record import BackingRecord, PassthroughRecord
from ..vfs.interface import BackingFile, Known, LocalFile, OpenedFile
from .callers import uses_descriptor
from .device import Device
from .nodeids import INODE_MASK, node_of
from .notifications import KernelNotifier
from .protocol.requests import PID, Header
from .protocol.structures import BACKING_MAP, BACKING_NUMBER

log = logging.getLogger(__name__)

_BACKING_OPEN = 0x4010_E501
_BACKING_CLOSE = 0x4004_E502
"""FUSE_DEV_IOC_BACKING_OPEN and _CLOSE."""


class _NodeUse:
    """How the open files of a node are served. ``backing`` is their backing file, which the kernel
    knows as ``number``; None if the client serves the reads. ``handles`` are the open files.
    ``reader``: without a backing file, the first of them if it is read-only."""

    __slots__ = ("backing", "handles", "number", "reader")

    def __init__(
        self, backing: BackingFile | None, number: int, reader: LocalFile | None = None
    ) -> None:
        self.reader = reader
        if reader is not None:
            reader.backing_file.has_own_node = True
        self.backing = backing
        self.number = number
        self.handles: set[int] = set()

    def suits(self, local: LocalFile | None) -> bool:
        if self.backing is not None:
            return local is not None and local.backing_file is self.backing
        if self.reader is None or not self.reader.backing_file.has_own_node:
            return True
        if local is None:
            return not self.reader.is_outdated
        return local.backing_file is self.reader.backing_file

    def end_version(self) -> None:
        """Let the node serve any version."""
        if self.reader is not None:
            self.reader.backing_file.has_own_node = False
            self.reader = None


class _Deleted:
    """A backing file that only the kernel still has."""

    path = ""
    has_own_node = False
    on_deleted: Callable[[BackingFile], None] | None = None


class Passthrough:
    """The backed files of one mount."""

    def __init__(self, device: Device, caches: KernelNotifier) -> None:
        self.enabled = False
        self._device = device
        self._caches = caches
        self._nodes = caches.nodes
        self._uses: dict[int, _NodeUse] = {}
        """By node."""
        self._handles: dict[int, int] = {}
        """The node of each open file."""
        self._unused: OrderedDict[BackingFile, int] = OrderedDict()
        """Backing files that are still registered with the kernel but unused, with their ids."""
        self._reopening: set[int] = set()
        """Threads whose open(2) is restarted with another node."""

    def check_writable(self) -> None:
        """Raise READ_ONLY if the mount uses passthrough. ``mount -i -o remount,rw`` makes the
        kernel's mount writable without asking the client."""
        if self._caches.reads_files:
            raise TideError(Code.READ_ONLY, "a mount that uses passthrough stays read-only")

    def refuse_other(self, header: Header) -> None:
        """Raise STALE_HANDLE if an open that writes or truncates needs another node."""
        self.check_writable()
        use = self._uses.get(node_of(header))
        if use is not None and not use.suits(None) and header[PID] not in self._reopening:
            self._use_other_node(header, None)

    def opened(self, header: Header, opened: OpenedFile) -> OpenedFile:
        """The reply to an open. Raises STALE_HANDLE if the open needs another node."""
        node = node_of(header)
        local = opened.local
        use = self._uses.get(node)
        if use is None:
            use = self._uses[node] = self._begin(local)
        if not use.suits(local) and (local is None or header[PID] in self._reopening):
            use.end_version()  # the open has taken effect, or cannot be restarted again
        if use.suits(local):
            if self._reopening:
                self._reopening.discard(header[PID])
        elif header[PID] not in self._reopening or local is None:
            self._use_other_node(header, local)
        else:
            self._reopening.remove(header[PID])
            return self._add_handle(node, use, replace(opened, backing_id=use.number))
        if use.backing is None:
            return self._add_handle(node, use, opened)
        assert local is not None
        local.is_passthrough = True
        return self._add_handle(
            node, use, OpenedFile(opened.handle, False, False, local, use.number)
        )

    def created(self, both: tuple[Known, OpenedFile]) -> tuple[Known, OpenedFile]:
        """The reply to a create, which may have found an existing file."""
        known, opened = both
        inode = known.attributes.inode
        use = self._uses.get(self._nodes.of(inode))
        if use is not None and not use.suits(None):
            self._next_node(inode)
            use = None
        if use is None:
            use = self._uses[self._nodes.of(inode)] = _NodeUse(None, 0)
        return known, self._add_handle(self._nodes.of(inode), use, opened)

    def released(self, handle: int) -> None:
        """Record that an open file was closed."""
        node = self._handles.pop(handle, None)
        if node is None:
            return
        use = self._uses[node]
        use.handles.remove(handle)
        self._end_if_unused(node)

    def _next_node(self, inode: int) -> None:
        """Switch to a new node. Frees the current one if it was reserved for a restarted open(2)
        that never came."""
        current = self._nodes.of(inode)
        self._nodes.next_variant(inode, self._uses)
        self._end_if_unused(current)
        self._caches.invalidate_inode(inode, attributes_only=True)  # for the earlier nodes

    def for_node(self, header: Header, known: Known) -> Known:
        """Keep the kernel from caching the attributes of an earlier node: a write through another
        node of the inode would not invalidate them."""
        node = node_of(header)
        if not self._nodes.variants or node == self._nodes.of(node & INODE_MASK):
            return known
        return replace(known, attributes_ttl_ms=0)

    def _end_if_unused(self, node: int) -> None:
        use = self._uses[node]
        if not use.handles:
            del self._uses[node]
            use.end_version()
            if use.backing is not None:
                self._unused[use.backing] = use.number
                if len(self._unused) > BACKING_FILES_IDLE_MAX:
                    self._close_backing(next(iter(self._unused)))

    def handle_of(self, header: Header) -> int | None:
        """A handle of the node, if the request comes from a process that has it open. (The kernel
        does not pass the handle: fs/fuse/dir.c, ``fuse_getattr``.)"""
        use = self._uses.get(node_of(header))
        if use is None or not uses_descriptor(header[PID]):
            return None
        return next(iter(use.handles), None)

    def share_node(self, handle: int, other: int) -> bool:
        """Whether two open files have the same page cache."""
        return self._handles.get(handle) == self._handles.get(other)

    def _close_backing(self, backing: BackingFile) -> None:
        number = self._unused.pop(backing, None)
        if number is not None:
            backing.on_deleted = None
            self.unregister(number)

    def unregister(self, number: int) -> None:
        """Remove a backing file from the kernel's table. Its open files continue to use it."""
        with suppress(OSError):  # already unmounted
            fcntl.ioctl(self._device.descriptor, _BACKING_CLOSE, BACKING_NUMBER.pack(number))

    def export(self) -> PassthroughRecord:
        """The backed files, for a successor. The kernel's table of backing files belongs to the
        connection (fs/fuse/fuse_i.h, ``backing_files_map``), so the numbers remain valid."""
        uses = [
            BackingRecord(
                node,
                None if use.backing is None else use.backing.path,
                use.number,
                list(use.handles),
                use.reader is not None and use.reader.backing_file.has_own_node,
            )
            for node, use in self._uses.items()
        ]
        unused = [*self._unused.values()]
        return PassthroughRecord(self._caches.reads_files, uses, unused, [*self._reopening])

    def inherit(
        self,
        record: PassthroughRecord,
        files: Mapping[str, BackingFile],
        opened: Mapping[int, LocalFile],
    ) -> None:
        """Adopt the backed files of a predecessor. ``files`` is keyed by path, and ``opened`` by
        handle."""
        self.enabled = self._caches.reads_files = record.enabled
        self._reopening = set(record.reopening)
        for inherited in record.uses:
            backing = None if inherited.path is None else files.get(inherited.path) or _Deleted()
            if backing is not None:
                backing.on_deleted = self._close_backing
            readers = (opened[at] for at in sorted(inherited.handles) if at in opened)
            reader = next(readers, None) if inherited.has_one_version else None
            use = self._uses[inherited.node] = _NodeUse(backing, inherited.number, reader)
            use.handles = set(inherited.handles)
            self._handles.update(dict.fromkeys(inherited.handles, inherited.node))

    def _add_handle(self, node: int, use: _NodeUse, opened: OpenedFile) -> OpenedFile:
        use.handles.add(opened.handle)
        self._handles[opened.handle] = node
        return opened

    def _use_other_node(self, header: Header, local: LocalFile | None) -> None:
        """Choose the node that the restarted open(2) gets."""
        inode = node_of(header) & INODE_MASK
        use = self._uses.get(self._nodes.of(inode))
        if use is not None and not use.suits(local):
            self._next_node(inode)
            use = None
        if use is None:
            self._uses[self._nodes.of(inode)] = self._begin(local)
        self._reopening.add(header[PID])
        raise TideError(Code.STALE_HANDLE, f"inode {inode} is open with another backing file")

    def _begin(self, local: LocalFile | None) -> _NodeUse:
        if local is None or not self.enabled:
            return _NodeUse(None, 0, local)
        backing = local.backing_file
        number = self._unused.pop(backing, 0)
        if not number:
            if (descriptor := local.descriptor()) is None:
                return _NodeUse(None, 0, local)
            # with a mutable buffer, ioctl returns the call's result
            request = bytearray(BACKING_MAP.pack(descriptor, 0))
            try:
                number = fcntl.ioctl(self._device.descriptor, _BACKING_OPEN, request)
            except OSError as error:
                self._refused(error)
                return _NodeUse(None, 0, local)
            backing.on_deleted = self._close_backing
        return _NodeUse(backing, number)

    def _refused(self, error: OSError) -> None:
        if error.errno != errno.ENFILE:
            self.enabled = False
            reason = os.strerror(error.errno or 0)
            log.info("FUSE passthrough is disabled: %s", reason)
