"""The changes that a mount has acknowledged and cannot send, for `tidefs salvage`."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..fs.errors import TideError


class LostChange(NamedTuple):
    """One such change. Successive changes of an inode are reported in their order."""

    inode: int
    what: str
    """The kind of change, for messages."""
    cause: TideError
    pieces: Sequence[tuple[int, bytes]] = ()
    """The written data, each piece with its offset."""
    size: int | None = None
    """The size of the file after a change of its contents."""
    entry: tuple[int, bytes] | None = None
    """The directory and the name that the change gives the inode, or removes."""
    old_name: bytes = b""
    """The name that a rename removes."""


Salvage = Callable[[LostChange], None]
"""Receives a lost change, before the caches forget its names. It does not wait."""
