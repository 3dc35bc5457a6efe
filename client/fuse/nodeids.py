"""Nodes: the numbers by which the kernel knows inodes.

Usually a node is the inode's number. An inode has other nodes as well when open files of it cannot
share one (`passthrough.py`), or when it is served in another caching mode than the mount's own
(`directory_modes.py`). The upper bits of such a node hold a *variant*, or the number of the mode.
They are removed where messages are read, and a notice about an inode goes to all of its nodes.
"""

from collections.abc import Callable, Container, Iterable
from typing import Any, TypeVar

from ...fs.errors import Code, TideError
from .protocol.notices import about, inode_of
from .protocol.requests import NODEID, Header

T = TypeVar("T")

_UPPER_BITS_AT = 56
_VARIANTS = 1 << 7
OTHER_MODES = _VARIANTS
"""The number of the first mode that is not the mount's own, which is 0."""
INODE_MASK = (1 << _UPPER_BITS_AT) - 1

_FIELDS = 9
"""Of a header. Behind them is the node, if it is not the inode's number."""


class Nodes:
    """The nodes of one mount."""

    def __init__(self) -> None:
        self.variants: dict[int, int] = {}
        """The current one of each inode that has had several."""
        self._highest: dict[int, int] = {}

    def of(self, inode: int) -> int:
        """The node that the kernel is told."""
        return inode | self.variants.get(inode, 0) << _UPPER_BITS_AT

    def others_of(self, inode: int) -> Iterable[int]:
        """The nodes that the kernel may know besides the inode's number."""
        variants = range(1, self._highest.get(inode, 0) + 1)
        return (inode | variant << _UPPER_BITS_AT for variant in variants)

    def next_variant(self, inode: int, in_use: Container[int] = ()) -> None:
        """From now on the kernel is told another node, which is not ``in_use`` by open files. BUSY.

        Variants are used in rotation, so that a node is reused as late as possible. The kernel may
        still have that node, but binds it to a backing file only while it has open files
        (fs/fuse/iomode.c, ``fuse_file_io_release``)."""
        current = self.variants.get(inode, 0)
        for step in range(1, _VARIANTS):
            variant = (current + step) % _VARIANTS
            if inode | variant << _UPPER_BITS_AT not in in_use:
                self._highest[inode] = max(variant, self._highest.get(inode, 0))
                self.variants[inode] = variant
                return
        raise TideError(Code.BUSY, f"inode {inode} is open in too many versions")

    def forget(self, inode: int) -> None:
        """The kernel knows no node of it any more."""
        if self.variants.pop(inode, None) is not None:
            self._highest.pop(inode, None)


def node_of(header: Header) -> int:
    """The node that a request is about."""
    return header[-1] if len(header) > _FIELDS else header[NODEID]


def with_inode(header: Header) -> Header:
    """The header with the inode in place of its node, which is put behind the other fields."""
    node = header[NODEID]
    changed: Any = (*header[:NODEID], node & INODE_MASK, *header[NODEID + 1 :], node)
    return changed  # type: ignore[no-any-return]


# --- modes


def mode_of(node: int) -> int:
    """The number of the mode in which an inode is served."""
    upper_bits = node >> _UPPER_BITS_AT
    return upper_bits if upper_bits >= OTHER_MODES else 0


def without_variant(node: int) -> int:
    """The first node of the same inode in the same mode."""
    return node if mode_of(node) else node & INODE_MASK


def node_in(mode: int, inode: int) -> int:
    """The node of an inode that is served in a mode."""
    return inode | mode << _UPPER_BITS_AT


def in_mode(message: bytes, mode: int) -> bytes:
    """A notice about an inode, or a reply with a new one, changed to the inode's node in a mode."""
    return about(message, node_in(mode, inode_of(message))) if mode else message


def encoding_in(mode: int, encode: Callable[[int, T], bytes]) -> Callable[[int, T], bytes]:
    """``encode``, which makes such replies, for inodes that are served in a mode."""
    return (lambda unique, answer: in_mode(encode(unique, answer), mode)) if mode else encode
