"""What is stored on this machine for disconnected operation, beside the tree itself. Pure.

All of it is in one key-value store (`journal.py`), and so are the tables of the state machine
(`metaserver/state/keys.py`). The state shares only the prefixes ``A``, ``C`` and ``V``, for tables
that are empty in a client:

| key                    | value (codec.pack)                                                |
|------------------------|-------------------------------------------------------------------|
| ``A`` path             | nothing: people were told of this file in ``aside/``              |
| ``B`` inode            | Base: the inode as the servers had it when it was changed here    |
| ``C`` directory        | the data version at which all names of the directory were known   |
| ``F``                  | Sending: the changes that were sent, and whose outcome is unknown |
| ``H``                  | (path, priority, recursive) of each HoardEntry                    |
| ``K`` number           | Conflict                                                          |
| ``L`` number           | LoggedChange: a change that no server knows, in order             |
| ``N`` directory, name  | the name that the servers have for it: see ``ChangeLog.renamed``  |
| ``P`` inode            | the servers' number of an inode that was created here; or that    |
|                        | they have none, for one with a number of theirs                   |
| ``R`` inode, place     | nothing: the inode has, or had, this place (directory, name)      |
| ``S``                  | Settings                                                          |
| ``V`` inode            | the data version that its bytes had here before the servers got them |
| ``W`` inode            | something of it should be asked for; whether that is its names    |
| ``X`` inode            | its ``change`` when all its extended attributes were known        |
| 0xe0 directory, name   | a file that was locked offline: the suffixes of its companions    |
| 0xee                   | HoardCheck: the last comparison of the hoard with the servers     |
| 0xef                   | the inode numbers of the roots of all volumes but the first       |
| 0xea inode             | PartialUpload: what the servers have of an interrupted upload     |
| 0xe4                   | the number of the next conflict                                   |
| 0xe8                   | the value of the ``Order`` that a user has given, as text         |

A later release may add fields at the end of a record, each with a default.
"""

from typing import NamedTuple

import msgspec

from ....fs.attributes import Attributes

TOLD = b"A"
BASE = b"B"
COMPLETE = b"C"
HOARDED = b"H"
CONFLICT = b"K"
LOGGED = b"L"
SENDING = b"F"
RENAMED = b"N"
SERVER_NUMBER = b"P"
PLACE = b"R"
SENT = b"V"
SETTINGS = b"S"
WANTED = b"W"
XATTRS = b"X"
FILE_SET = b"\xe0"
HOARD_CHECK = b"\xee"
VOLUME_ROOTS = b"\xef"
PARTIAL_UPLOAD = b"\xea"
NEXT_CONFLICT = b"\xe4"
ORDER = b"\xe8"

STATE_VERSION = 2
"""The cluster version whose rules apply to the local tree. A journal is not migrated, and the tree
writes names without the back references of version 3."""

FIRST_LOCAL_INODE = 1 << 55
"""Inodes that are created here get numbers from there on. The servers count from 1, and a node of
the kernel has 56 bits for the number (`client/fuse/nodeids.py`)."""

NOT_THERE = 0
"""In place of the servers' number: they have reserved one for the inode, and do not know it."""

LOCAL_VERSIONS = 1 << 48
"""Data versions above this one are of bytes that only this machine has."""


class Origin(NamedTuple):
    """The version of a file from which new bytes were made."""

    data_version: int
    size: int


class Settings(msgspec.Struct, array_like=True):
    """One record for the whole store."""

    next_inode: int = FIRST_LOCAL_INODE
    """The number of the next inode that is created here."""
    next_change: int = 1
    """The number of the next logged change."""
    sender: int = 0
    """The session on the servers in which changes are being sent, or were when this process ended;
    0: none."""


class Base(msgspec.Struct, array_like=True, frozen=True):
    """An inode as the servers had it before this machine changed it.

    ``parent`` and ``name``: where it was found then, or where a change has put it that the servers
    have. ``xattrs``: its extended attributes, as far as they were known. ``sent_at`` and
    ``sent_bytes``: what this machine has appended to a file may be there already, at this position:
    the answer was lost. ``sent_version``: the data version, here, of the bytes that the servers
    have got last. ``is_placeholder``: a batch has created the file, and its bytes are still logged.
    """

    attributes: Attributes
    parent: int = 0
    name: bytes = b""
    xattrs: dict[bytes, bytes] = {}
    sent_at: int = 0
    sent_bytes: int = 0
    sent_version: int = 0
    is_placeholder: bool = False


class PartialUpload(msgspec.Struct, array_like=True, frozen=True):
    """A staging file on the servers. ``content``: data version, size and checksum of the container
    of which it has the ranges ``done``."""

    source: int
    source_size: int
    content: tuple[int, int, int]
    done: list[tuple[int, int]]


class HoardEntry(msgspec.Struct, array_like=True, frozen=True):
    """A path within the mount, from ``/`` on, that must be here when no server answers.

    ``priority``: a higher one stays when there is no room for all. ``recursive``: with everything
    below it.
    """

    path: str
    priority: int
    recursive: bool


class HoardCheck(msgspec.Struct, array_like=True, frozen=True):
    """A comparison of the whole hoard with the servers. ``time_ns``: when it began, by the wall
    clock; 0: there was none. ``outdated``: how many files were left cached in an older version."""

    time_ns: int = 0
    outdated: int = 0


class NewFile(msgspec.Struct, array_like=True, frozen=True):
    """A file on the servers with the bytes of one that was created here. ``version``: the data
    version that these have here."""

    attributes: Attributes
    version: int


class LoggedChange(msgspec.Struct, array_like=True, frozen=True):
    """One change that was made here.

    ``method`` and ``fields`` are those of the request, with this machine's inode numbers. The bytes
    of a Publish are not here: they are in the newest container of the file.
    """

    method: int
    fields: list[object]
    time_ns: int
    made: int = 0
    """The number of the inode that it creates."""
    target: int = 0
    """The inode whose name it removes, or moves."""
    displaced: int = 0
    """The inode that loses its name to another one."""
    since_ns: int = 0
    """When the first of the changes was made that are merged in it; 0: ``time_ns``."""
    is_unclear: bool = False
    """The servers were asked for it, and the answer was lost: they may have carried it out."""
    sent_as: NewFile | None = None
    """The one that may have got the name of this one then."""


class SentGroup(msgspec.Struct, array_like=True, frozen=True):
    """The effect of a batch that applies a group (`client/coda/reintegration/groups.py`).

    ``files``: this machine's inode number, the servers' inode number, directory and name of each
    file that gets its contents from the batch. ``names``: each directory, with the number of data
    versions that the batch adds to it.
    """

    files: list[tuple[int, int, int, bytes]]
    names: list[tuple[int, int]]


class Sending(msgspec.Struct, array_like=True, frozen=True):
    """A batch of changes for the metaservers: see `fs/messages/modlog.py`.

    ``changes``: their numbers in this machine's log, in the order of the batch; 0: the log does not
    need one, because it is of an inode that has no name any more. ``made``: for each
    inode that the batch creates, this machine's number and the one that the servers will use.
    """

    log: int
    batch: int
    changes: list[int]
    made: list[tuple[int, int]]
    group: SentGroup | None = None
    """If it is set, the batch has the effect of ``changes``, by other requests."""
