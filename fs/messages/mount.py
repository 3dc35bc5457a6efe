"""Requests from commands to the process of a mount, mostly about offline work.

The process listens on a Unix socket beside its status file (`client/mount/control.py`). In the
handshake both sides are clients. All paths are relative to the mount, and begin with ``/``. The
process also accepts snapshot requests, and forwards them to the leader.

Long lists are paginated. A request names the last known number, initially 0, and the reply has the
items that follow. ``end`` marks the last page.
"""

from .base import Done, Message, Request, method


class ConnectionStatus(Message):
    """The connection state of a mount, and a summary of its offline log."""

    state: str
    """See ``State`` in `client/coda/disconnected/phases.py`."""
    order: str
    """The state that the user has forced, or "by itself" if the state follows the network."""
    state_ms: int
    """The time since the mount entered this state."""
    round_trip_ms: int
    """The smoothed round-trip time, or the latest measurement while disconnected; 0: unknown."""
    changes: int
    """How many changes wait to be sent."""
    changed_bytes: int
    """The size of the file data in the pending changes."""
    oldest_ms: int
    """The age of the oldest pending change; 0: there is none."""
    limit_percent: int
    """The fill level of the offline log."""
    conflicts: int
    """How many conflicts are not resolved."""
    sent: int = 0
    """How many changes were sent since sending began."""
    trouble: str = ""
    """A description of why no server answers."""
    warning: str = ""
    """Advice for the user when the offline log is nearly full."""
    refused: int = 0
    """How many of ``conflicts`` are changes that the servers have not received: refused, or
    damaged on this machine."""
    obstacle: str = ""
    """Why changes cannot be sent although a metaserver answers."""
    paused: str = ""
    """The file and the error, for each volume whose changes wait for space or quota."""
    only_paused: bool = False
    """All changes wait for that, and none is being tried. In the reply to FlushLog, it is enough
    that those do that were made before the flush began."""
    later_changes: int = 0
    """In the reply to FlushLog, how many of ``changes`` were made after the flush began."""


@method(0x0501)
class GetConnection(Request[ConnectionStatus]):
    """Query the current connection status."""


@method(0x0502)
class OrderConnection(Request[ConnectionStatus]):
    """Force a connection state, or follow the network again. ``order``: the value of an ``Order``
    in `client/coda/disconnected/connectivity.py`. Paused changes are tried again."""

    order: str


@method(0x0530)
class FlushLog(Request[ConnectionStatus]):
    """Send the present changes without the delay of a weak connection."""

    continues: bool = False
    """Begin no new flush, but report on the latest one."""


class Unsent(Message):
    """A number of logged changes."""

    changes: int


@method(0x0532)
class CountUnsent(Request[Unsent]):
    """Count the logged changes of a directory and of everything below it."""

    directory: int


class OpenPaths(Message):
    """The first paths of a list."""

    paths: list[str]


@method(0x0531)
class ListSyncedOpen(Request[OpenPaths]):
    """Open files below a directory with writes that are synced locally and not published."""

    directory: int
    unsynced_too: bool = False


class Statistics(Message):
    """The value of the extended attribute ``user.tidefs.stats``."""

    as_json: bytes


@method(0x0533)
class GetStatistics(Request[Statistics]):
    """Query the statistics without a call on the mount, which may wait for the servers."""


class PlannedChange(Message):
    """One pending change, described for the user. ``conflict``: why it would conflict, or empty."""

    what: str
    path: str
    bytes: int
    conflict: str


class Plan(Message):
    """One page of the changes that a reintegration would send."""

    changes: list[PlannedChange]
    end: bool


@method(0x0503)
class GetPlan(Request[Plan]):
    """Preview the reintegration of the pending changes, skipping the first ``after``."""

    after: int


class ConflictEntry(Message):
    """One conflict. ``ours``: the path of the local version; empty if there is none."""

    number: int
    kind: str
    path: str
    ours: str
    detail: str
    time_ns: int
    file: str = ""
    """A file outside the mount that holds the data that could not be sent."""
    base: str = ""
    """A file outside of the mount that has the common ancestor of both versions."""


class ConflictEntries(Message):
    """One page of the list of conflicts."""

    conflicts: list[ConflictEntry]
    end: bool


@method(0x0510)
class ListConflicts(Request[ConflictEntries]):
    """The unresolved conflicts with higher numbers than ``after``, the oldest first."""

    after: int


@method(0x0511)
class SettleConflict(Request[Done]):
    """Remove a conflict that the user has resolved from the list. NO_ENTRY: it is not listed."""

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
    """The remote and the local file with one suffix, in the file sets of a conflict."""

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

    ``name``: the name in conflict. ``copy``: the name of the local version in the mount, which
    equals ``name`` if the remote version was removed; None if there is no local version.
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
    """The local version has already been moved to ``name``."""
    is_copy_removed: bool = False
    """The local version has been deleted."""
    is_unversioned: bool = False
    """The conflict record has only paths, and no versions."""
    has_own_work: bool = False
    """``name`` has a file that was written on this machine under another name."""
    has_shared_work: bool = False
    """``copy`` is, or contains, something that this machine has only moved."""
    wrapper: Located | None = None
    """The directory in a remote repository that holds ``copy``."""
    has_later_work: bool = False
    """``name`` is a repository that has changed since the conflict, as by a merge of ``copy``."""


@method(0x0512)
class InspectConflict(Request[ConflictState]):
    """Find the versions of a conflict. NO_ENTRY if it is not on the list."""

    number: int


class NameChange(Message):
    """Rename ``source`` to ``target``; None: remove it."""

    source: Located
    target: Located | None = None


class NamesChanged(Message):
    """``is_applied`` is False if the mount is logging its changes and has done nothing. The caller
    then makes the changes through the mount. ``ChangeNames`` is always applied."""

    is_applied: bool


@method(0x0513)
class ChangeNames(Request[NamesChanged]):
    """Apply the changes in order, if all names still have these inodes and all files these
    versions. Otherwise LAYOUT_CHANGED. ``unchanged``: further names to check."""

    changes: list[NameChange]
    unchanged: tuple[Located, ...] = ()


class Children(Message):
    """A page of a directory. ``cookie``: that of the next page; 0: there is none."""

    names: list[Located]
    cookie: int


@method(0x0516)
class ListChildren(Request[Children]):
    """List a directory with the current versions of its files."""

    directory: Located
    cookie: int


@method(0x0514)
class ReplaceContent(Request[Done]):
    """Atomically replace the content of a file with that of ``source``, a path relative to the
    cache directory. LAYOUT_CHANGED: the file has another version. ``mtime_ns`` None: the current
    time."""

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
    """One page of the hoard database."""

    lines: list[HoardLine]
    end: bool


@method(0x0520)
class ListHoard(Request[HoardLines]):
    """List the lines of the hoard database, skipping the first ``after``."""

    after: int


@method(0x0521)
class AddToHoard(Request[Done]):
    """Add a path to the hoard, replacing any existing line for that path."""

    path: str
    priority: int
    recursive: bool


@method(0x0522)
class RemoveFromHoard(Request[Done]):
    """Remove a path from the hoard. NO_ENTRY: the path is not listed."""

    path: str


class Walk(Message):
    """The progress of a hoard walk. ``missing``: the number of paths that are not cached."""

    objects: int
    bytes: int
    fetched: int
    fetched_bytes: int
    missing: int
    running: bool
    trouble: str = ""
    """The reason why the walk ended early."""
    checked_ns: int | None = None
    """When the hoard was last compared with the servers; 0: not since a path was added to the list.
    None: the walk is running."""
    age_ms: int | None = None
    """The time since ``checked_ns``; None: unknown."""
    current: bool = False
    """Whether this walk made the comparison at ``checked_ns``."""
    outdated: int = 0
    """The number of files that the last comparison left cached in an older version."""
    referrals: tuple[str, ...] = ()
    """The first paths at which the walk has left out a volume of another cluster."""


def not_hoarded(referral: str) -> str:
    """The cause and the remedy for one of ``Walk.referrals``."""
    return (
        f"{referral} is not covered by the hoard, because it is a referral to another cluster:"
        " mount that volume separately with `tidefs mount --mode coda --volume NAME`, and hoard it"
        " there"
    )


@method(0x0523)
class StartWalk(Request[Walk]):
    """Begin a hoard walk, unless one is running. Without ``fetch``, the walk only compares."""

    fetch: bool


@method(0x0524)
class GetWalk(Request[Walk]):
    """The progress of the last walk."""


class MissingPaths(Message):
    """One page of the paths that the last walk could not cache, each with a reason."""

    paths: list[str]
    end: bool


@method(0x0525)
class ListMissing(Request[MissingPaths]):
    """List the paths that the last walk could not cache, skipping the first ``after``."""

    after: int
