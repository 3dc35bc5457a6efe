"""The request with which the Python API replaces a file atomically (method numbers 0x0c9.)."""

from ..attributes import Attributes
from .base import Message, method
from .meta import Change


class Replaced(Message):
    """After a Replace: the new file, its directory, and the inode that has lost the name."""

    attributes: Attributes
    parent: Attributes
    displaced: Attributes


@method(0x0C90)
class Replace(Change[Replaced]):
    """Give a linkable file without a name (``CreateUnnamed``) the name of another file.

    This has the effect of a Link and a Rename, without a temporary name. LAYOUT_CHANGED: the name
    does not exist, or it is not the inode ``old_inode`` at the data version ``old_version``.
    ``old_inode`` 0: any inode but a directory.
    """

    inode: int
    parent: int
    name: bytes
    old_inode: int
    old_version: int
