"""Tracks what the kernel may have cached, from the replies that it was sent.

Lookups are counted as in the kernel: each entry in a reply is one lookup of an inode, and FORGET
reports dropped lookups. The counts show which inodes the kernel can have. Nothing here waits.

Many replies carry attributes. The kernel ignores them if a notification about the inode has come
since the request, unless the reply has just created the inode or is the result of a change. Those
attributes are sent with a time to live of 0, or with a very short one for a file that was created
and opened (`unprocessed_replies.py`).

Names may be cached if a notification about them is certain to follow the reply
(`unprocessed_replies.py`).
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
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


class DirectoryLoss(msgspec.Struct):
    """A change to a directory that was lost at ``uptime_s``, and the processes that were told."""

    error: TideError
    uptime_s: float
    reported: set[int]


class RemoteFileChanges(msgspec.Struct, gc=False):
    """The changes of other mounts to a file that the kernel has (`file_sizes.py`)."""

    growths: int = 0
    sent_growths: int = 0
    """How often other mounts have extended the file, and how many of these sizes were sent."""
    has_new_permissions: bool = False
    permissions_thread: int = 0
    """Whether the kernel may have an old mode or owner, and the thread that got the new ones."""


UNKNOWN = 0
"""In place of the inode of a name."""


class KernelInode(msgspec.Struct, gc=False):
    """What the kernel may have cached of one inode. There are many, so a record of a file with one
    name has no container."""

    lookups: int = 0
    attributes: bool = False
    names: dict[bytes, int] | None = None
    """The names in a directory, each with its inode or UNKNOWN."""
    pages: int | None = None
    """For a file or a listing, the data version of all cached pages, or MIXED."""
    sent_version: int | None = None
    sent_size: int = 0
    """The data version and the size of a file that were last sent (`file_sizes.py`)."""
    remote: RemoteFileChanges | None = None
    resizer: int | None = None
    """The last thread that may have extended the file. The kernel has the new size once that thread
    has processed its reply."""
    has_pages: bool = False
    """Whether the kernel has requested pages of a file, even if ``pages`` does not track them."""
    names_until_s: float = 0.0
    """The time by which all names in a directory have timed out; infinite if that is unknown."""
    contended_until_s: float = -inf
    """The time before which the kernel may cache no further name in a directory."""
    shared_until_s: float = -inf
    """The time before which a directory counts as in use by another mount, after a recall."""
    parent: int = 0
    name: bytes = b""
    other_links: set[tuple[int, bytes]] | None = None
    """The names, each with its directory, by which the kernel may reach the inode without a
    lookup. A name counts only while ``names`` of that directory has it for this inode."""
    has_leased_links: bool = False
    """Whether such a name was sent under the present lease of the inode."""
    listing: KernelListing | None = None
    loss: DirectoryLoss | None = None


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
        for record in self._link(directory, names):
            record.has_leased_links = True

    def _link(self, directory: int, names: Mapping[bytes, int]) -> list[KernelInode]:
        """Add names to a directory, and return the records of their inodes."""
        parent = self.inodes[directory]
        records = []
        for name, inode in names.items():
            record = self.inodes[inode]
            if parent.names is None:
                parent.names = {}
            parent.names[name] = inode
            if not record.name or self._target(record.parent, record.name) != inode:
                record.parent = directory
                record.name = name
            elif record.parent != directory or record.name != name:
                record.other_links = record.other_links or set()
                record.other_links.add((directory, name))
            records.append(record)
        return records

    def _target(self, directory: int, name: bytes) -> int:
        names = self.inodes[directory].names if directory in self.inodes else None
        return names[name] if names and name in names else UNKNOWN

    def links_of(self, inode: int) -> list[tuple[int, bytes]]:
        """The names, each with its directory, by which the kernel may reach an inode."""
        record = self.inodes[inode]
        links = [(record.parent, record.name)]
        if record.other_links:
            links = sorted({*links, *record.other_links})
        return [link for link in links if self._target(*link) == inode]

    def add_name(self, directory: int, name: bytes) -> None:
        """Record that the kernel may cache a name, for any inode."""
        if self.is_immutable:
            return
        record = self.inodes[directory]
        if record.names is None:
            record.names = {}
        record.names.setdefault(name, UNKNOWN)

    def removed(
        self, names: Sequence[tuple[int, bytes]], *, is_exchange: bool
    ) -> list[tuple[int, bytes]]:
        """Record that the kernel removes a name, or renames the first name to the second. Returns
        the new names that no lease of an inode covers."""
        inodes = [self._target(*link) for link in names]
        for link, inode in zip(names, inodes, strict=True):
            if inode and (other_links := self.inodes[inode].other_links):
                other_links.discard(link)
        if not is_exchange:
            self._drop_name(*names[0])
        moved = names[::-1] if is_exchange else names[1:]
        unleased = []
        for inode, (directory, name) in zip(inodes, moved, strict=False):
            if inode:
                if not self._link(directory, {name: inode})[0].has_leased_links:
                    unleased.append((directory, name))
            elif name in (in_directory := self.inodes[directory].names or {}):
                in_directory[name] = UNKNOWN
                unleased.append((directory, name))
        return unleased

    def _drop_name(self, directory: int, name: bytes) -> None:
        record = self.inodes[directory]
        if record.names and name in record.names:
            del record.names[name]
            record.names = record.names or None  # an empty dict retains its table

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
        if record.name:
            for link in self.links_of(inode):  # the kernel has no name without its inode
                self._drop_name(*link)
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
                cached.lookups,
                [*(cached.names or ()), *stale_names.get(inode, ())],
                cached.pages,
                cached.listing is not None,
            )
            for inode, cached in self.inodes.items()
        ]
        losses = [
            LossRecord(inode, loss.error.code, loss.error.detail, loss.uptime_s, [*loss.reported])
            for inode, cached in self.inodes.items()
            if (loss := cached.loss) is not None
        ]
        return CoherenceRecord(nodes, losses)

    def inherit(self, record: CoherenceRecord) -> None:
        """Adopt the records of a predecessor. The kernel may have the attributes and pages of any
        inode. The record does not state when names expire."""
        for node in record.nodes:
            listing = KernelListing(set(), may_be_kept=False) if node.has_listing else None
            names = dict.fromkeys(node.names, UNKNOWN) if node.names else None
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
            self.inodes[loss.inode].loss = DirectoryLoss(error, loss.uptime_s, set(loss.reported))
