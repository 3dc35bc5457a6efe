"""Maps inodes to nodes, the ids by which the kernel knows them.

A node is usually the inode number. An inode has further nodes if its open files cannot share one
(`passthrough.py`), or if it is served in a consistency mode other than the mount's own
(`directory_modes.py`). The upper bits of such a node hold a *variant* or the mode number. They are
stripped when requests are read, and a notification about an inode goes to all its nodes.

The inode numbers of different clusters overlap. In a *mount-wide* inode, the upper bits hold the
number of its cluster: 0 for the mounted cluster, and for a member cluster that of its first mode.
"""

from collections.abc import Container, Iterable, Mapping
from typing import Any

from ...fs.errors import Code, TideError
from .protocol.notify import about, inode_of
from .protocol.requests import NODEID, Header
from .st_ino import MEMBER_NUMBERS, UPPER_BITS_AT

_VARIANTS = MEMBER_NUMBERS.start
OTHER_MODES = _VARIANTS
"""The number of the first additional mode. The mount's own mode is 0."""
OTHER_MODES_MAX = len(MEMBER_NUMBERS)
INODE_MASK = (1 << UPPER_BITS_AT) - 1

_FIELDS = 9
"""The number of fields in a header. The node is appended if it differs from the inode number."""


class Nodes:
    """The nodes of one mount."""

    def __init__(self) -> None:
        self.variants: dict[int, int] = {}
        """The current variant of each inode that has had several."""
        self._highest: dict[int, int] = {}

    def of(self, inode: int) -> int:
        """The node to give the kernel for an inode."""
        return inode | self.variants.get(inode, 0) << UPPER_BITS_AT

    def others_of(self, inode: int) -> Iterable[int]:
        """The nodes that the kernel may know besides the inode's number."""
        variants = range(1, self._highest.get(inode, 0) + 1)
        return (inode | variant << UPPER_BITS_AT for variant in variants)

    def next_variant(self, inode: int, in_use: Container[int] = ()) -> None:
        """Switch an inode to a node that is not ``in_use`` by open files. Raises BUSY if all are.

        Variants are used in rotation, so that a node is reused as late as possible. The kernel may
        still have that node, but binds it to a backing file only while it has open files
        (fs/fuse/iomode.c, ``fuse_file_io_release``).
        """
        current = self.variants.get(inode, 0)
        for step in range(1, _VARIANTS):
            variant = (current + step) % _VARIANTS
            if inode | variant << UPPER_BITS_AT not in in_use:
                self._highest[inode] = max(variant, self._highest.get(inode, 0))
                self.variants[inode] = variant
                return
        raise TideError(Code.BUSY, f"inode {inode} is open in too many versions")

    def forget(self, inode: int) -> None:
        """Drop the variants of an inode once the kernel has forgotten all its nodes."""
        if self.variants.pop(inode, None) is not None:
            self._highest.pop(inode, None)

    def export(self) -> dict[int, tuple[int, int]]:
        """The current and the highest variant of each inode, for a successor."""
        return {inode: (variant, self._highest[inode]) for inode, variant in self.variants.items()}

    def inherit(self, variants: dict[int, tuple[int, int]]) -> None:
        """Adopt the variants of a predecessor."""
        for inode, (variant, highest) in variants.items():
            self.variants[inode] = variant
            self._highest[inode] = highest


def node_of(header: Header) -> int:
    """The node that a request is about."""
    return header[-1] if len(header) > _FIELDS else header[NODEID]


def with_inode(header: Header) -> Header:
    """The header with the inode in place of the node, which is appended as an extra field."""
    node = header[NODEID]
    changed: Any = (*header[:NODEID], node & INODE_MASK, *header[NODEID + 1 :], node)
    return changed  # type: ignore[no-any-return]


# --- modes


def mode_of(node: int) -> int:
    """The number of the mode in which an inode is served."""
    upper_bits = node >> UPPER_BITS_AT
    return upper_bits if upper_bits >= OTHER_MODES else 0


def node_in(mode: int, inode: int) -> int:
    """The node of an inode that is served in a mode."""
    return inode | mode << UPPER_BITS_AT


def mount_wide(clusters: Mapping[int, int], node: int) -> int:
    """The mount-wide inode of a node. ``clusters``: the cluster of each mode of member clusters."""
    return node_in(clusters.get(node >> UPPER_BITS_AT, 0), node & INODE_MASK)


def in_mode(message: bytes, mode: int) -> bytes:
    """Rewrite a notification to use the inode's node in a mode."""
    return about(message, node_in(mode, inode_of(message))) if mode else message
