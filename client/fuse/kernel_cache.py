"""Tracks what the kernel may have cached, from the replies that it was sent.

Lookups are counted as in the kernel: each entry in a reply is one lookup of an inode, and FORGET
reports dropped lookups. The counts show which inodes the kernel can have. Nothing here waits.

Many replies carry attributes. The kernel ignores attributes that a notification has overtaken,
unless the reply has just created the inode or is the result of a change. Those attributes are sent
with a time to live of 0, or with a very short one for a file that was created and opened
(`late_replies.py`).

Names may be cached if a notification about them is certain to follow the reply (`late_replies.py`).
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from math import inf

import msgspec
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ..takeover_record import CoherenceRecord, LossRecord, NodeRecord
from ..vfs.interface import MIXED, Known
from .nodeids import Nodes


class KernelListing(msgspec.Struct, eq=False):
    """The kernel's listing of a directory that is read without a handle (``KeptListings``)."""

    readers: set[int]
    """The threads that may not have added their last reply to the listing yet."""
    end: int = 0
    """The offset up to which the listing was sent without a gap."""
    size_bytes: int = 0
    may_be_kept: bool = True
    is_kept: bool = False


class Loss(msgspec.Struct):
    """A change to a directory that was lost at ``uptime_s``, and the processes that were told."""

    error: TideError
    uptime_s: float
    reported: set[int]


class KernelInode(msgspec.Struct):
    """What the kernel may have cached of one inode."""

    lookups: int = 0
    attributes: bool = False
    names: set[bytes] | None = None
    """The names in a directory."""
    pages: int | None = None
    """For a file or a listing, the data version of all cached pages, or MIXED."""
    sent_size: tuple[int, int] | None = None
    """The data version and the size of a file that were last sent (`file_sizes.py`)."""
    growths: int = 0
    sent_growths: int = 0
    """How often other mounts have extended the file, and how many of these sizes were sent."""
    resizer: int | None = None
    """The last thread that may have extended the file. The kernel has the new size once that thread
    has processed its reply."""
    has_new_permissions: bool = False
    permissions_thread: int = 0
    """Whether the kernel may have an old mode or owner, and the thread that got the new ones."""
    has_pages: bool = False
    """Whether the kernel has requested pages of a file, even if ``pages`` does not track them."""
    names_until_s: float = 0.0
    """The time by which all names in a directory have timed out; infinite if that is unknown."""
    contended_until_s: float = -inf
    """The time before which the kernel may cache no further name in a directory."""
    shared_until_s: float = -inf
    """The time before which a directory counts as in use by another mount, after a recall."""
    links: set[tuple[int, bytes]] | None = None
    """The names, each with its directory, by which the kernel may reach the inode without a
    lookup."""
    listing: KernelListing | None = None
    loss: Loss | None = None


NOTHING = KernelInode()
"""Stands for an inode without a record. It is never changed."""


class KernelCache:
    """What the kernel may have cached for one mount."""

    def __init__(self, nodes: Nodes | None = None, *, is_immutable: bool = False) -> None:
        """``is_immutable``: no name ever changes, so names are not tracked."""
        self.is_immutable = is_immutable
        self._nodes = nodes or Nodes()
        self.inodes: dict[int, KernelInode] = defaultdict(KernelInode)
        """The records. Indexing creates one; a query uses ``get`` with NOTHING."""
        self._targets: dict[tuple[int, bytes], int] = {}
        """The inverse of all ``links``."""

    # --- what the kernel is sent

    def looked_up(self, directory: int, name: bytes, known: Known) -> Known:
        """The reply for a name that was looked up or created."""
        inode = known.attributes.inode
        record = self.inodes[inode]
        record.lookups += 1
        if inode in self._nodes.variants:
            known = replace(known, node=self._nodes.of(inode))
        if known.attributes_ttl_ms:
            record.attributes = True
        if known.entry_ttl_ms:
            self.add_links(directory, {name: inode})
        return known

    def listed(self, directory: int, inodes: Iterable[int], names: Mapping[bytes, int]) -> None:
        """Record the inodes of a listing, and the names in it that the kernel may cache."""
        for inode in inodes:
            record = self.inodes[inode]
            record.lookups += 1
            record.attributes = True
        self.add_links(directory, names)

    def add_links(self, directory: int, names: Mapping[bytes, int]) -> None:
        """Record that the kernel may cache these names, each for an inode."""
        if self.is_immutable:
            return
        self.add_names(directory, names)
        for name, inode in names.items():
            link, record = (directory, name), self.inodes[inode]
            if self._targets.get(link, inode) != inode:
                self.pop_target(link)
            if record.links is None:
                record.links = set()
            record.links.add(link)
            self._targets[link] = inode

    def pop_target(self, link: tuple[int, bytes]) -> int | None:
        """Stop tracking the inode of a name, and return that inode."""
        inode = self._targets.pop(link, None)
        if inode is not None and (links := self.inodes[inode].links):
            links.remove(link)
        return inode

    def pop_links(self, record: KernelInode) -> Iterable[tuple[int, bytes]]:
        """Stop tracking the names of an inode, and return them."""
        links, record.links = sorted(record.links or ()), None
        for link in links:
            del self._targets[link]
        return links

    def add_names(self, directory: int, names: Iterable[bytes]) -> None:
        """Record that the kernel may cache these names."""
        if self.is_immutable:
            return
        record = self.inodes[directory]
        if record.names is None:
            record.names = set()
        record.names.update(names)

    def add_pages(self, inode: int, version: int) -> None:
        """Record that the kernel receives, and may cache, pages of this data version."""
        record = self.inodes[inode]
        record.pages = version if record.pages in (None, version) else MIXED

    def forgotten(self, inode: int, count: int) -> bool:
        """Subtract lookups that the kernel has dropped. Returns whether none is left."""
        record = self.inodes[inode]
        record.lookups -= count
        if record.lookups > 0:
            return False
        if record.links:
            self.pop_links(record)
        del self.inodes[inode]
        if inode in self._nodes.variants:
            self._nodes.forget(inode)
        return True

    # --- what the kernel may have

    def may_have(self, inode: int) -> bool:
        """Whether the kernel has an inode, or will have it once it has processed its replies."""
        return self.inodes.get(inode, NOTHING).lookups > 0

    def has_name(self, directory: int, name: bytes) -> bool:
        """Whether the kernel may have cached a name."""
        return name in (self.inodes.get(directory, NOTHING).names or ())

    # --- takeover

    def export(self, stale_names: dict[int, set[bytes]]) -> CoherenceRecord:
        """The records, for a successor. ``stale_names`` are yet to be expired, by directory."""
        nodes = [
            NodeRecord(
                inode,
                one.lookups,
                [*(one.names or ()), *stale_names.get(inode, ())],
                one.pages,
                one.listing is not None,
            )
            for inode, one in self.inodes.items()
        ]
        losses = [
            LossRecord(inode, loss.error.code, loss.error.detail, loss.uptime_s, [*loss.reported])
            for inode, one in self.inodes.items()
            if (loss := one.loss) is not None
        ]
        return CoherenceRecord(nodes, losses)

    def inherit(self, record: CoherenceRecord) -> None:
        """Adopt the records of a predecessor. The kernel may have the attributes and pages of any
        inode. The record does not state when names expire."""
        for node in record.nodes:
            listing = KernelListing(set(), may_be_kept=False) if node.has_listing else None
            names = set(node.names) if node.names else None
            self.inodes[node.inode] = KernelInode(
                node.lookups,
                True,
                names,
                node.pages,
                has_pages=True,
                names_until_s=inf if names else 0.0,
                listing=listing,
            )
        for loss in record.losses:
            error = TideError(Code(loss.code), loss.detail)
            self.inodes[loss.inode].loss = Loss(error, loss.uptime_s, set(loss.reported))
