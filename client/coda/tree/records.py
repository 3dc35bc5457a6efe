"""Defines the records that are stored for disconnected operation, apart from the tree. Does no I/O.

They share one key-value store (`journal.py`) with the tables of the state machine
(`metaserver/state/keys.py`). Only the prefixes ``A``, ``C`` and ``V`` overlap, and those tables are
empty in a client:

| key                    | value (codec.pack)                                                |
|------------------------|-------------------------------------------------------------------|
| ``A`` path             | empty: this file in ``aside/`` was reported to the user           |
| ``B`` inode            | Base: the remote state of the inode at its first local change     |
| ``C`` directory        | the data version at which the directory was completely cached     |
| ``F``                  | Sending: the batch that is in doubt                               |
| ``H``                  | (path, priority, recursive) of each HoardEntry                    |
| ``K`` number           | Conflict                                                          |
| ``L`` number           | LoggedChange: an unsent change, in order                          |
| ``N`` directory, name  | the remote name of the entry: see ``OfflineLog.renamed``          |
| ``P`` inode            | the remote number of a locally created inode, or a marker that an |
|                        | inode with a reserved number does not exist on the servers        |
| ``R`` inode, entry     | empty: the inode has, or had, this entry (directory, name)        |
| ``S``                  | Settings                                                          |
| ``V`` inode            | the local data version of its contents before they were sent      |
| ``W`` inode            | the inode needs a refresh; whether that includes its entries      |
| ``X`` inode            | its ``change`` when all its extended attributes were cached       |
| 0xe0 directory, name   | a file that was locked offline: the suffixes of its companions    |
| 0xe1                   | ChannelRecord: the transaction that is in doubt                   |
| 0xe2 inode             | (data version, size): see ``LogBases.common_size``                |
| 0xe5 directory, name   | the group of the hoard that covers the entry, raw: see `undo.py`  |
| 0xec inode             | EarlierInode: the inode in the last complete state of the hoard   |
| 0xed directory, name   | EarlierEntry: the entry in that state                             |
| 0xee                   | HoardCheck: the last comparison of the hoard with the servers     |
| 0xef                   | the inode numbers of the roots of all volumes but the first       |
| 0xea inode             | PartialUpload: the progress of an interrupted upload              |
| 0xeb inode             | (directory, name) of an inode that the servers refused to create  |
| 0xe4                   | the number of the next conflict                                   |
| 0xe8                   | the value of the user's ``Order``, as text                        |
| 0xe9                   | the history to which the cache belongs: see `lost_history.py`     |
| 0xf0 number            | Doubt: the requests that may have applied this logged change      |
| 0xf1 inode             | Doubt: an upload in progress                                      |
| 0xf2 session, slot     | Attempt: a request in flight that may remove an open file         |
| 0xf3 number            | RemoteEntry: where the servers may have the file of this conflict |
| 0xf4 session, slot     | SentRequest: a change of names or attributes: see `in_flight.py`  |
| 0xf5                   | the header of the batch of the write-back log that is in flight   |
| 0xf6 inode             | (version, size, checksum) of a copy: see `hoarded_copies.py`      |
| 0xf7 inode             | empty: a program has opened the file with O_TRUNC, and is writing |
| 0xf8 directory, name   | empty: the entry may have been replaced: see `tree.py`            |
| 0xfb inode             | Updates: what the tree has learned since: see `late_updates.py`   |
| 0xfc                   | the present moment: see `late_updates.py`                         |

A later release may add fields at the end of a record, each with a default.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.codec import convert
from ....fs.messages.base import METHODS, Request, to_wire
from ....fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    StoredReply,
    Unlink,
)
from ....fs.rpc.connection import Mutation
from ...modlog.log import INODE_FIELDS

REPORTED = b"A"
BASE = b"B"
COMPLETE = b"C"
HOARDED = b"H"
CONFLICT = b"K"
LOGGED = b"L"
SENDING = b"F"
RENAMED = b"N"
SERVER_NUMBER = b"P"
ENTRY = b"R"
SENT = b"V"
SETTINGS = b"S"
WANTED = b"W"
XATTRS = b"X"
FILE_SET = b"\xe0"
CHANNEL = b"\xe1"
COMMON_SIZE = b"\xe2"
COVERED = b"\xe5"
EARLIER_INODE = b"\xec"
EARLIER_ENTRY = b"\xed"
HOARD_CHECK = b"\xee"
VOLUME_ROOTS = b"\xef"
PARTIAL_UPLOAD = b"\xea"
FORMER_ENTRY = b"\xeb"
NEXT_CONFLICT = b"\xe4"
ORDER = b"\xe8"
HISTORY = b"\xe9"
DOUBT = b"\xf0"
UPLOAD = b"\xf1"
REMOVAL = b"\xf2"
UNCOMPARED = b"\xf3"
REQUEST_IN_FLIGHT = b"\xf4"
BATCH_IN_FLIGHT = b"\xf5"
HOARDED_COPY = b"\xf6"
REWRITE = b"\xf7"
UNKNOWN_ENTRY = b"\xf8"
SKEW = b"\xf9"
BUFFERED = b"\xfa"
LATE_UPDATES = b"\xfb"
MOMENT = b"\xfc"

FIRST_LOCAL_INODE = 1 << 55
"""The first number for inodes that are created offline. The servers count from 1, and a kernel node
ID has 56 bits for the number (`client/fuse/nodeids.py`)."""

NOT_ON_SERVERS = 0
"""Stored as the remote number of an inode that has a reserved number but exists only locally."""


class Origin(NamedTuple):
    """The version of a file from which new contents derive."""

    data_version: int
    size: int


class Attempt(msgspec.Struct, array_like=True):
    """One request that was sent. ``end``: the size in a Commit. ``reply``: if it has arrived."""

    mutation: Mutation
    method: int
    end: int = 0
    reply: StoredReply | None = None


class Doubt(msgspec.Struct, array_like=True):
    """The requests that may have applied a change: see `doubts.py`.

    An upload sends a container of ``size`` bytes that derives from ``origin``. With ``append_at``,
    only the data after ``origin.size`` is sent, to that offset of the remote file. ``path`` and
    ``checksum``: those of the container; the checksum in hexadecimal, because it has 65 bits.
    """

    attempts: list[Attempt] = []
    origin: Origin | None = None
    size: int = 0
    append_at: int | None = None
    path: str = ""
    checksum: str = ""


class Settings(msgspec.Struct, array_like=True):
    """One record for the whole store."""

    next_inode: int = FIRST_LOCAL_INODE
    """The number of the next locally created inode."""
    next_change: int = 1
    """The number of the next logged change."""
    sender: int = 0
    """The session in which changes are being sent, or were when the process exited; 0: none."""


class Base(msgspec.Struct, array_like=True, frozen=True):
    """The remote state of an inode before its local changes.

    ``parent`` and ``name``: its entry at that time, or after a change that the servers have
    applied. ``xattrs``: its extended attributes, as far as they were cached. Release 0.3 stores
    further fields, which are ignored.
    """

    attributes: Attributes
    parent: int = 0
    name: bytes = b""
    xattrs: dict[bytes, bytes] = {}


class PartialUpload(msgspec.Struct, array_like=True, frozen=True):
    """A staging file on the servers. ``content``: the data version, size and checksum of the
    container. ``done``: the ranges that have been uploaded."""

    source: int
    source_size: int
    content: tuple[int, int, int]
    done: list[tuple[int, int]]


class HoardEntry(msgspec.Struct, array_like=True, frozen=True):
    """A path that must be available offline, absolute within the mount.

    ``priority``: higher priorities are retained when space is short. ``recursive``: include the
    whole subtree.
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
    """A remote file that holds the data of a locally created file. ``version``: the local data
    version of that data."""

    attributes: Attributes
    version: int


class LoggedChange(msgspec.Struct, array_like=True, frozen=True):
    """One change in the offline log.

    ``method`` and ``fields`` are those of the request, with local inode numbers. The data of a
    Publish is not in the record but in the newest container of the file.
    """

    method: int
    fields: list[object]
    time_ns: int
    made: int = 0
    """The number of the inode that it creates."""
    target: int = 0
    """The inode whose name it removes, or moves."""
    displaced: int = 0
    """The inode whose entry the change replaces."""
    since_ns: int = 0
    """The time of the first change that was merged into this one; 0: ``time_ns``."""
    is_in_doubt: bool = False
    """The change was sent and its reply was lost: the servers may have applied it."""
    sent_as: NewFile | None = None
    """The remote file that the in-doubt request may have linked under this name."""
    is_append: bool = False
    """All writes of this Publish were made with O_APPEND."""
    until: int = 0
    """The end of the log when a later Publish was last merged into this one."""
    ancestors: bytes = b""
    """Of a deletion, packed: see ``Deletions``. Releases 0.2 and 0.3 do not record them."""
    is_copy: bool = False
    """It creates its inode in a conflict copy, with the last local attributes."""
    moment: int = 0
    """That of its first call or write: see `late_updates.py`."""
    last_moment: int = 0
    """That in which it was logged, or a later change was last merged into it."""


class ChannelRecord(msgspec.Struct, array_like=True, frozen=True):
    """The cache's log on the servers. ``effects``: of the transaction ``batch`` while it is in
    doubt, packed. ``changes``: those that it completes. ``refused_until``: the end of the offline
    log when the servers last refused file data for good."""

    log: int = 0
    batch: int = 0
    changes: list[int] = []
    effects: bytes = b""
    refused_until: int = 0


class SentGroup(msgspec.Struct, array_like=True, frozen=True):
    """The effect of a batch with which release 0.3 applies a save or a file set.

    ``files``: the local inode number, remote inode number, directory and name of each file that
    gets its contents from the batch. ``names``: each directory, with the number of data versions
    that the batch adds to it.
    """

    files: list[tuple[int, int, int, bytes]]
    names: list[tuple[int, int]]


class Sending(msgspec.Struct, array_like=True, frozen=True):
    """A batch of changes for the metaservers: see `fs/messages/modlog.py`.

    ``changes``: their numbers in the offline log, in batch order; 0 for a change of an unlinked
    inode, which is not logged. ``made``: the local and remote numbers of each inode that the batch
    creates.
    """

    log: int
    batch: int
    changes: list[int]
    made: list[tuple[int, int]]
    group: SentGroup | None = None
    """If set, the batch achieves the effect of ``changes`` through other requests."""


EntryKey = tuple[int, bytes]
"""A directory, and a name in it."""


METADATA_CHANGES = (
    Create,
    MakeDirectory,
    MakeSymlink,
    Link,
    Unlink,
    RemoveDirectory,
    Rename,
    SetXattr,
    RemoveXattr,
)


def is_metadata_change(request: Request[Any]) -> bool:
    """Whether a request changes entries or attributes, so that the emulator can apply it even if it
    is in doubt."""
    if isinstance(request, SetAttributes):
        return request.size is None
    return isinstance(request, METADATA_CHANGES)


def request_of(change: LoggedChange) -> Change[Any]:
    """The request of a logged change."""
    request: Any = convert(METHODS[change.method], change.fields)
    return request  # type: ignore[no-any-return]


def with_request(change: LoggedChange, request: Change[Any]) -> LoggedChange:
    """The same change with another request."""
    return replace(change, method=request.METHOD, fields=list(to_wire(request)))


def inodes_of(change: LoggedChange, request: Change[Any]) -> set[int]:
    """All inodes that a change affects."""
    named = {getattr(request, field, 0) for field in INODE_FIELDS}
    return (named | {change.made, change.target, change.displaced}) - {0}


def subject_of(change: LoggedChange, request: Change[Any]) -> int:
    """The inode that is created, changed, or gets or loses a name."""
    return change.made or change.target or getattr(request, "inode", 0)


def directories_of(request: Change[Any]) -> Iterable[int]:
    """The directories in which names change."""
    named = {getattr(request, "parent", 0), getattr(request, "new_parent", 0)}
    return named - {0}


def entry_freed_by(request: Change[Any]) -> tuple[int, bytes] | None:
    """The directory entry that a change leaves unused."""
    if isinstance(request, Unlink | RemoveDirectory):
        return request.parent, request.name
    if isinstance(request, Rename) and not request.flags & RenameFlags.EXCHANGE:
        return request.parent, request.name
    return None


def entry_given_by(request: Change[Any]) -> EntryKey | None:
    """The directory entry that a change gives to its inode."""
    entries = entries_of(request)
    return entries[-1] if entries and not isinstance(request, Unlink | RemoveDirectory) else None


def entries_of(request: Change[Any]) -> list[EntryKey]:
    """The names that a change creates, removes or replaces."""
    if isinstance(request, Rename):
        return [(request.parent, request.name), (request.new_parent, request.new_name)]
    parent: int = getattr(request, "parent", 0)
    return [(parent, getattr(request, "name", b""))] if parent else []
