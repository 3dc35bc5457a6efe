"""What commands ask the process of a mount about its work without servers.

The process listens on a Unix socket beside its status file (`client/mount/control.py`). In the
handshake both sides are clients. All paths are within the mount, and begin with ``/``. The process
also takes requests for a snapshot, and passes them on to the leader.

Long lists come in parts. A request names the last number that is known, 0 at first, and the reply
has what follows. ``end``: that was all.
"""

from .base import Done, Message, Request, method


class ConnectionStatus(Message):
    """The connection of a mount, and the changes that no server knows."""

    state: str
    """See ``State`` in `client/coda/disconnected/connectivity.py`."""
    order: str
    """What a person has ordered: a state, or "by itself"."""
    state_ms: int
    """For how long it is in this state."""
    round_trip_ms: int
    """Smoothed; 0: unknown."""
    changes: int
    """How many changes wait to be sent."""
    changed_bytes: int
    """The bytes of the files among them."""
    oldest_ms: int
    """The age of the first of them; 0: there is none."""
    limit_percent: int
    """How full the log of changes is."""
    conflicts: int
    """How many conflicts are not resolved."""
    sent: int = 0
    """How many changes were sent since sending began."""
    trouble: str = ""
    """Why no server answers, in words."""
    warning: str = ""
    """What to do before the log is full."""
    refused: int = 0
    """How many of ``conflicts`` are changes that the servers have not received: refused, or
    damaged on this machine."""
    obstacle: str = ""
    """Why changes cannot be sent although a metaserver answers."""


@method(0x0501)
class GetConnection(Request[ConnectionStatus]):
    """The connection now."""


@method(0x0502)
class OrderConnection(Request[ConnectionStatus]):
    """Enter a state and stay there, or follow the network again. ``order``: the value of an
    ``Order`` in `client/coda/disconnected/connectivity.py`."""

    order: str


@method(0x0530)
class FlushLog(Request[ConnectionStatus]):
    """Send changes without the delay of a weak connection, until the log is empty."""


class OpenPaths(Message):
    """The first paths of a list."""

    paths: list[str]


@method(0x0531)
class ListSyncedOpen(Request[OpenPaths]):
    """Open files below a directory with writes that are synced locally and not published."""

    directory: int


class PlannedChange(Message):
    """One change that waits, as a line for people. ``conflict``: the reason; empty: there is
    none."""

    what: str
    path: str
    bytes: int
    conflict: str


class Plan(Message):
    """A part of what would be sent."""

    changes: list[PlannedChange]
    end: bool


@method(0x0503)
class GetPlan(Request[Plan]):
    """What would happen to the changes behind the first ``after`` ones if they were sent now."""

    after: int


class ConflictEntry(Message):
    """One conflict. ``ours``: where this machine's version is; empty: nowhere."""

    number: int
    kind: str
    path: str
    ours: str
    detail: str
    time_ns: int
    file: str = ""
    """A file outside of the mount that has what could not be sent."""
    base: str = ""
    """A file outside of the mount that has the common ancestor of both versions."""


class ConflictEntries(Message):
    """A part of the list of conflicts."""

    conflicts: list[ConflictEntry]
    end: bool


@method(0x0510)
class ListConflicts(Request[ConflictEntries]):
    """The unresolved conflicts with higher numbers than ``after``, the oldest first."""

    after: int


@method(0x0511)
class SettleConflict(Request[Done]):
    """A person has resolved a conflict: take it off the list. NO_ENTRY if it is not there."""

    number: int


class Located(Message):
    """A name, and the inode that has it now, with the inode numbers of the mount.

    ``path`` is empty if the name cannot be found. ``inode`` is 0 if nothing has the name, and
    ``directory`` is 0 if its parent does not exist either.
    """

    path: bytes = b""
    directory: int = 0
    name: bytes = b""
    inode: int = 0
    kind: int = 0
    """The value of a ``Kind`` in `fs/attributes.py`."""
    data_version: int = 0
    links: int = 0
    size: int = 0


class Companion(Message):
    """The files with one suffix in the two sets of a conflict."""

    theirs: Located
    ours: Located


class RefusedChange(Message):
    """A change that can be applied again (``Redo`` in `client/coda/disconnected/conflicts.py`)."""

    action: str
    mode: int
    uid: int
    gid: int
    link: bytes
    to: Located
    mtime_ns: int | None = None


class ConflictState(Message):
    """The current state of the versions in a conflict.

    ``name``: the name in conflict. ``copy``: the name of this machine's version in the mount, which
    equals ``name`` if others have removed their version; None: there is no such version.
    ``changes``: a sentence for each difference from the recorded versions, and for each version
    that cannot be verified. ``cache``: the cache directory of the mount.
    """

    entry: ConflictEntry
    name: Located
    copy: Located | None
    companions: list[Companion]
    refused: RefusedChange | None
    changes: list[str]
    cache: str
    has_our_version: bool = False
    """``name`` has this machine's version already, which was moved there."""
    is_copy_removed: bool = False
    """This machine's version has been deleted."""
    is_unversioned: bool = False
    """The record has only paths."""
    has_own_work: bool = False
    """``name`` has a file that was written on this machine under another name."""


@method(0x0512)
class InspectConflict(Request[ConflictState]):
    """Find the versions of a conflict. NO_ENTRY if it is not on the list."""

    number: int


class NameChange(Message):
    """Rename ``source`` to ``target``; None: remove it."""

    source: Located
    target: Located | None = None


class NamesChanged(Message):
    """``is_applied`` False: the mount logs its changes at present, so nothing was done. The caller
    makes the changes through the mount, and reintegration checks the versions."""

    is_applied: bool


@method(0x0513)
class ChangeNames(Request[NamesChanged]):
    """Apply the changes in order, if all names still have these inodes and all files these
    versions. Otherwise LAYOUT_CHANGED."""

    changes: list[NameChange]


@method(0x0514)
class ReplaceContent(Request[Done]):
    """Atomically give a file the bytes of ``source``, a path relative to the cache directory.
    LAYOUT_CHANGED if the file has another version. ``mtime_ns``: None is the current time."""

    file: Located
    source: str
    mtime_ns: int | None = None


@method(0x0515)
class CreateRefused(Request[NamesChanged]):
    """Create the directory, symbolic link or empty file of a refused change under a free name, with
    its recorded owner and mode."""

    number: int
    name: Located


class HoardLine(Message):
    """One line of the hoard database."""

    path: str
    priority: int
    recursive: bool


class HoardLines(Message):
    """A part of it."""

    lines: list[HoardLine]
    end: bool


@method(0x0520)
class ListHoard(Request[HoardLines]):
    """The lines behind the first ``after`` ones."""

    after: int


@method(0x0521)
class AddToHoard(Request[Done]):
    """Keep a path on this machine. It replaces what was said about the same path."""

    path: str
    priority: int
    recursive: bool


@method(0x0522)
class RemoveFromHoard(Request[Done]):
    """Keep it no more than others. NO_ENTRY if the path is not in the list."""

    path: str


class Walk(Message):
    """What a walk has found so far. ``missing``: how many paths are not on this machine."""

    objects: int
    bytes: int
    fetched: int
    fetched_bytes: int
    missing: int
    running: bool
    trouble: str = ""
    """Why it ended before it had seen everything."""
    checked_ns: int | None = None
    """When the hoard was last compared with the servers; 0: not since a path was added to the list.
    None: the walk is running, or the mount is of release 0.2, which does not record the time."""
    age_ms: int | None = None
    """The time since then; None: it is not known."""
    current: bool = False
    """Whether this walk made that comparison."""
    outdated: int = 0
    """How many files that comparison left cached in an older version."""


@method(0x0523)
class StartWalk(Request[Walk]):
    """Begin a walk, unless one is running. ``fetch``: get what is missing; else only compare."""

    fetch: bool


@method(0x0524)
class GetWalk(Request[Walk]):
    """The progress of the last walk."""


class MissingPaths(Message):
    """A part of what the last walk has missed, each with a reason."""

    paths: list[str]
    end: bool


@method(0x0525)
class ListMissing(Request[MissingPaths]):
    """What is missing, behind the first ``after`` ones."""

    after: int
