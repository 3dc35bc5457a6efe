"""The stored format of a journal.

A journal has one or more *segments*. Each is a file of frames (`client/frames.py`) with one entry
in each. It begins with a ``Start``, and continues the chain of checksums of the previous segment.
"""

import re

import msgspec

from ...fs.attributes import Attributes
from ...fs.messages.modlog import Ancestor

FIRST_LINE = b"TideFS write-back journal 1\n"
LATER_FIRST_LINE = re.compile(rb"TideFS write-back journal \d+\n")


class Author(msgspec.Struct, array_like=True, frozen=True):
    """The client that writes a journal. ``root``: the inode at the mount ``point``."""

    cluster: str
    mode: str
    point: bytes
    root: int


class Start(msgspec.Struct, array_like=True, tag=0):
    """``position``: that of the first change that is added in this segment. ``sent``: see
    ``SentMark``. ``page_cache``: see ``JournalFiles``."""

    author: Author
    position: int
    sent: int
    time_ns: int
    page_cache: str = ""


class Made(msgspec.Struct, array_like=True, tag=1, gc=False):
    """A ``Record``. A later entry with the same ``position`` replaces it, but adds to its data.

    ``method`` is 0 for a write to chunks, whose ``data`` belongs at ``offset``. ``is_partial``: the
    journal may lack later writes of this record. ``directory``: that of the inode; 0: unknown.
    ``locked``: the files whose locks the author of the change had.
    """

    position: int
    method: int
    fields: list[object]
    time_ns: int
    before: Attributes | None
    result: Attributes
    others: tuple[Attributes, ...]
    ancestors: tuple[Ancestor, ...]
    opened: tuple[Attributes, ...]
    is_append: bool
    may_open: bool
    directory: int
    locked: tuple[int, ...]
    offset: int
    data: bytes
    is_partial: bool


class Surroundings(msgspec.Struct, array_like=True, tag=2):
    """The cached attributes and the directory of inodes on which the next changes rely: the
    directories above them, and the locked files."""

    inodes: list[tuple[Attributes, int]]


class SentMark(msgspec.Struct, array_like=True, tag=3):
    """The changes before this position are applied, or saved for `tidefs salvage`. The exceptions
    are those that a mark lists as ``unsaved``, until a later one lists them as ``settled``."""

    position: int
    unsaved: tuple[int, ...] = ()
    settled: tuple[int, ...] = ()


class Renumbering(msgspec.Struct, array_like=True, tag=4):
    """The old and new numbers of inodes in the earlier changes."""

    numbers: list[tuple[int, int]]


JournalEntry = Start | Made | Surroundings | SentMark | Renumbering

encode_entry = msgspec.msgpack.Encoder().encode
