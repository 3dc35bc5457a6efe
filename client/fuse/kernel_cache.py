"""Tracks what the kernel may have cached, from the replies that it was sent.

Lookups are counted as in the kernel: each entry in a reply is one lookup of an inode, and FORGET
reports dropped lookups. The counts show which inodes the kernel can have. Nothing here waits.

Many replies carry attributes. The kernel ignores attributes that a notification has overtaken,
unless the reply has just created the inode or is the result of a change. Those attributes are sent
with a time to live of 0, or with a very short one for a file that was created and opened
(`late_replies.py`).

Names may be cached if a notification about them is certain to follow the reply (`late_replies.py`).
"""

from collections.abc import Iterable

from ..vfs.interface import MIXED, Known
from .nodeids import Nodes


class KernelCache:
    """What the kernel may have cached for one mount."""

    def __init__(self, nodes: Nodes | None = None) -> None:
        self._nodes = nodes or Nodes()
        self._lookups: dict[int, int] = {}
        self._attributes: set[int] = set()
        self._names: dict[int, set[bytes]] = {}
        self._pages: dict[int, int] = {}
        """For files and listings, the data version of all cached pages, or MIXED."""

    # --- what the kernel is sent

    def add_lookup(self, inode: int) -> None:
        """Count one lookup of an inode."""
        self._lookups[inode] = self._lookups.get(inode, 0) + 1

    def created(self, directory: int, name: bytes, known: Known, ttl_ms: int = 0) -> Known:
        """The reply for a name that was created. Its attributes may be cached for ``ttl_ms``."""
        self.drop_pages(directory)  # the kernel invalidates its listing itself
        ttl_ms = min(ttl_ms, known.attributes_ttl_ms)
        return self.looked_up(directory, name, known._replace(attributes_ttl_ms=ttl_ms))

    def looked_up(self, directory: int, name: bytes, known: Known) -> Known:
        """The reply for a name that was looked up."""
        inode = known.attributes.inode
        self.add_lookup(inode)
        if inode in self._nodes.variants:
            known = known._replace(node=self._nodes.of(inode))
        if known.attributes_ttl_ms:
            self._attributes.add(inode)
        if known.entry_ttl_ms:
            self.add_name(directory, name)
        return known

    def listed(self, directory: int, inodes: Iterable[int], names: Iterable[bytes]) -> None:
        """Record the inodes of a listing, and the names in it that the kernel may cache."""
        lookups = self._lookups
        for inode in inodes:
            lookups[inode] = lookups.get(inode, 0) + 1
        self._attributes.update(inodes)
        cached = self._names.setdefault(directory, set())
        cached.update(names)
        if not cached:
            del self._names[directory]

    def add_attributes(self, inode: int) -> None:
        """Record that the kernel may cache the attributes of an inode that it has."""
        self._attributes.add(inode)

    def add_name(self, directory: int, name: bytes) -> None:
        """Record that the kernel may cache a name."""
        self._names.setdefault(directory, set()).add(name)

    def add_pages(self, inode: int, version: int) -> None:
        """Record that the kernel may cache pages of a file at this data version."""
        if self._pages.setdefault(inode, version) != version:
            self._pages[inode] = MIXED

    def forgotten(self, inodes: Iterable[tuple[int, int]]) -> None:
        """Subtract the lookups that the kernel has dropped for each inode."""
        for inode, count in inodes:
            left = self._lookups.get(inode, 0) - count
            if left > 0:
                self._lookups[inode] = left
                continue
            self._lookups.pop(inode, None)
            self._nodes.forget(inode)
            self._attributes.discard(inode)
            self._names.pop(inode, None)
            self._pages.pop(inode, None)

    # --- what the kernel may have

    def may_have(self, inode: int) -> bool:
        """Whether the kernel has an inode, or will have it once it has processed its replies."""
        return inode in self._lookups

    def has_attributes(self, inode: int) -> bool:
        """Whether the kernel may have cached the attributes."""
        return inode in self._attributes

    def has_name(self, directory: int, name: bytes) -> bool:
        """Whether the kernel may have cached a name."""
        return name in self._names.get(directory, ())

    def pages_version(self, inode: int) -> int | None:
        """The data version of the pages that the kernel may have of a file: MIXED, or None if
        none."""
        return self._pages.get(inode)

    def with_attributes(self) -> list[int]:
        """The inodes whose attributes the kernel may have cached."""
        return list(self._attributes)

    def with_names(self) -> list[int]:
        """The directories in which the kernel may have cached a name."""
        return list(self._names)

    # --- what is about to be invalidated

    def drop_pages(self, inode: int) -> None:
        """Stop tracking the pages of a file, or the listing of a directory."""
        self._pages.pop(inode, None)

    def drop_attributes(self, inode: int) -> bool:
        """Stop tracking an inode's attributes. Returns whether the kernel may have cached them."""
        if inode not in self._attributes:
            return False
        self._attributes.remove(inode)
        return True

    def drop_names(self, directory: int) -> set[bytes]:
        """Stop tracking the names in a directory. Returns those that the kernel may have cached."""
        return self._names.pop(directory, set())
