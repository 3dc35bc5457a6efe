"""The offline log: changes that were made while no server was reachable. Does no I/O.

This is Coda's client modify log (Kistler and Satyanarayanan 1992, section 4.4). It is optimised as
it grows (`optimise.py`). `log_bases.py` has the remote states on which the changes were made, and
`send_progress.py` the changes in flight.

All writes of one change are in one journal commit.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice, takewhile
from typing import Any, NamedTuple
from weakref import WeakSet

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.codec import pack
from ....fs.errors import Code, TideError
from ....fs.limits import (
    OFFLINE_CHANGES_MAX,
    OFFLINE_CHANGES_MAX_BYTES,
    OFFLINE_REMOVALS_PARTS,
    OFFLINE_WARNING_PERCENT,
)
from ....fs.messages.base import to_wire
from ....fs.messages.meta import Change, Publish, RemoveDirectory, Rename, RenameFlags, Unlink
from ....fs.messages.modlog import Ancestor
from ....metaserver.state import keys
from ....metaserver.state.tables.inode import Inode
from ..tree import records
from ..tree.records import Base, EntryKey, LoggedChange, entry_given_by, inodes_of, request_of
from ..tree.tree import DEPTH_MAX, Tree, decoded
from . import optimise
from .file_sets import FileSet, FileSets
from .log_bases import LogBases
from .optimise import Trail, Trails
from .send_progress import SendProgress
from .stored_settings import StoredSettings


def deletes_in(request: Change[Any], displaced: int) -> int:
    """The directory in which a change removes or replaces a name; 0: none."""
    if isinstance(request, Rename) and displaced and not request.flags & RenameFlags.EXCHANGE:
        return request.new_parent
    return request.parent if isinstance(request, Unlink | RemoveDirectory) else 0


class Deletions:
    """The permissions that protect a name when it is deleted offline.

    The deletion states them when it is sent, so that the trash grants no more access, whatever
    other clients have changed meanwhile. Inode numbers are local.
    """

    def __init__(self, tree: Tree, base: Callable[[int], Base | None]) -> None:
        self._tree = tree
        self._base = base

    def ancestors(self, directory: int) -> list[Ancestor]:
        """A directory and those above it, as far as they are cached."""
        found: list[Ancestor] = []
        while len(found) < DEPTH_MAX and (known := self._tree.inode(directory)):
            directory, _ = self._tree.entry(directory) or (0, b"")
            found.append(self.described(known, directory))
        return found

    def described(self, known: Inode, directory: int) -> Ancestor:
        """An inode in a directory. Local changes do not count as those on the servers do, so only
        an ACL that is not cached is stated by a revision: that of the base."""
        seen = Ancestor.of(known.attributes(), directory if known.kind is Kind.DIRECTORY else 0)
        xattrs = self._tree.xattrs(known.number) if known.xattrs else {}
        if xattrs or not known.xattrs:
            return seen.with_acl(xattrs.get(acl.ACCESS, b""))
        base = self._base(known.number)
        return replace(seen, revision=Ancestor.of(base.attributes, 0).revision) if base else seen


class Fill(NamedTuple):
    """How full the log is."""

    changes: int
    bytes: int
    changes_max: int = OFFLINE_CHANGES_MAX
    bytes_max: int = OFFLINE_CHANGES_MAX_BYTES

    @property
    def percent(self) -> int:
        """The usage as a percentage of the nearer limit."""
        return max(100 * self.changes // self.changes_max, 100 * self.bytes // self.bytes_max)

    @property
    def warning(self) -> str:
        """A warning for the user; empty if there is enough space."""
        if self.percent < OFFLINE_WARNING_PERCENT:
            return ""
        return (
            f"the offline log is {self.percent} % full"
            f" ({self.changes:,} changes); reconnect soon, or further changes will be refused"
        )


class Barrier:
    """The state of an instant is on the servers, or superseded there, once no change below ``end``
    remains. ``end`` advances when a later change takes the place of one of these."""

    def __init__(self, end: int) -> None:
        self.end = end


class OfflineLog:
    """All logged changes, in order, and the ``tree`` to which they were applied.

    The ``LOGGED`` records are the log. The tables in memory are derived from them: ``_note`` enters
    a change in ``_trails``, ``_written_in`` and the totals, and in ``in_doubt`` if it is marked,
    and ``_removed`` takes it out of all tables. So an inode is in ``_trails`` exactly while a
    change affects it, and for that time the tree ignores replies about it. ``_rewritten`` is a
    subset of the changes. ``_deleted`` has only candidates, which ``skip_superseded`` checks.
    """

    def __init__(
        self,
        tree: Tree,
        trails: Trails,
        settings: StoredSettings,
        bases: LogBases,
        progress: SendProgress,
        *,
        optimises: bool,
    ) -> None:
        """``trails``: empty, and the tree's view of the changed inodes."""
        self.tree = tree
        self._kv = tree.kv
        self._undo = tree.undo
        self._trails = trails
        self._settings = settings
        self._bases = bases
        self._progress = progress
        self.deletions = Deletions(tree, bases.of)
        self.sets = FileSets(tree, lambda dentry: bool(trails.at(dentry)))
        self._optimises = optimises
        self._count = 0
        self._bytes = 0
        self.offline_until = self.end
        """The changes from this number on were made while locks excluded other machines, if they
        do now."""
        self.done_count = 0
        """How many changes this process has sent."""
        self.revision = 0
        """Counts the writes of changes, including merges."""
        self._written_in: dict[int, int] = {}
        """The revision of each change, in that order."""
        self._barriers: WeakSet[Barrier] = WeakSet()
        self._first_changed = 0
        """The first change that the current optimisation has replaced or removed."""
        self.in_doubt: set[int] = set()
        """The changes with ``is_in_doubt``."""
        self._rewritten: set[int] = set()
        self._deleted: set[int] = set()
        """Inodes that may have been deleted since ``skip_superseded``."""
        for number, change in self.all():
            self._note(number, change, request_of(change))
            if change.displaced:
                self._deleted.add(change.target)

    def __len__(self) -> int:
        return self._count

    @property
    def end(self) -> int:
        """The number that the next change gets."""
        return self._settings.value.next_change

    @property
    def fill(self) -> Fill:
        """How full the log is."""
        return Fill(self._count, self._bytes)

    @property
    def has_doubts(self) -> bool:
        """Whether the servers may have applied changes that are still in the log."""
        return bool(self.in_doubt) or self._progress.is_in_doubt

    def first(self, skipping: Container[int] = ()) -> int:
        """The number of the first change; ``end`` if there is none."""
        numbers = (keys.last_number(key) for key, _ in self._kv.scan(records.LOGGED))
        return next((number for number in numbers if number not in skipping), self.end)

    def barrier(self) -> Barrier:
        """A barrier behind all present changes."""
        self._barriers.add(barrier := Barrier(self.end))
        return barrier

    def written_since(self, revision: int) -> Iterator[int]:
        """The changes that were added or merged after a revision."""
        return takewhile(
            lambda number: self._written_in[number] > revision, reversed(self._written_in)
        )

    def touches(self, inode: int) -> bool:
        """Whether the log has a change of the inode."""
        return inode in self._trails

    def trail(self, inode: int) -> Trail:
        """The changes of an inode."""
        return self._trails.of(inode)

    def changes_at(self, dentry: EntryKey) -> Sequence[int]:
        """The numbers of the changes that use a name, in order."""
        return self._trails.at(dentry)

    def file_set(self, dentry: EntryKey) -> FileSet | None:
        """See ``FileSets.of``."""
        return self.sets.of(dentry)

    def touched(self) -> Iterator[int]:
        """The inodes that have changes."""
        return iter(self._trails)

    def may_have_taken(self, inode: int, directory: int, name: bytes) -> bool:
        """Whether a logged change may have removed, moved or replaced this name of the inode."""
        trail = self._trails.of(inode)
        if trail.count > len(trail.own):
            return True  # another inode has replaced it somewhere
        changes = map(self.change, self._trails.at((directory, name)))
        return any(inode in (change.target, change.displaced) for change in changes)

    def inode_before(self, dentry: tuple[int, bytes], done: Container[int] = ()) -> int:
        """The inode that had a name before all changes except those ``done``; 0: none."""
        first = next((number for number in self._trails.at(dentry) if number not in done), 0)
        if not first:
            return self.tree.find(*dentry) or 0
        change = self.change(first)
        return change.displaced if entry_given_by(request_of(change)) == dentry else change.target

    def stores(self, inode: int) -> bool:
        """Whether the file has unsent data."""
        return bool(self._trails.of(inode).stores)

    def stored(self) -> list[int]:
        """All files with unsent data."""
        return self._trails.stored()

    def all(self, after: int = 0) -> Iterator[tuple[int, LoggedChange]]:
        """Yield the changes after a number, with their numbers. Do not write while iterating."""
        for key, packed in self._kv.scan(records.LOGGED, keys.numbered(records.LOGGED, after)):
            yield keys.last_number(key), decoded(LoggedChange, packed)

    def behind(self, first: int, count: int) -> dict[int, LoggedChange]:
        """At most ``count`` changes, skipping ``first`` changes."""
        found = islice(self._kv.scan(records.LOGGED), first, first + count)
        return {keys.last_number(key): decoded(LoggedChange, packed) for key, packed in found}

    # --- making changes

    def next_inode(self) -> int:
        """Allocate a number for a locally created inode."""
        number = self._settings.value.next_inode
        self._settings.update(next_inode=number + 1)
        return number

    def is_future_inode(self, number: int) -> bool:
        """Whether ``next_inode`` has yet to return a number."""
        return number >= self._settings.value.next_inode

    def check_space(self, request: Change[Any] | None = None) -> None:
        """Raise NO_SPACE if the log is full; call this before changing anything. A ``request`` of
        None stands for file data that an application has already written."""
        fill = self.fill
        parts = OFFLINE_REMOVALS_PARTS
        if request is None or isinstance(request, Unlink | RemoveDirectory):
            fill = fill._replace(
                changes_max=fill.changes_max + fill.changes_max // parts,
                bytes_max=fill.bytes_max + fill.bytes_max // parts,
            )
        if fill.percent >= 100:
            raise TideError(
                Code.NO_SPACE,
                f"the offline log is full ({fill.changes:,} changes): reconnect to the servers to"
                " reintegrate it",
            )

    def add(
        self,
        request: Change[Any],
        time_ns: int,
        *,
        made: int = 0,
        target: int = 0,
        displaced: int = 0,
        is_in_doubt: bool = False,
        is_sent: bool = False,
        is_append: bool = False,
        is_copy: bool = False,
    ) -> None:
        """Add a change that was just applied locally. ``is_in_doubt``: see ``LoggedChange``.
        ``is_sent``: the change is in a batch that was sent. Neither kind is optimised, because a
        later change that undoes it must reach the servers too."""
        self._undo.made(request, made or target or getattr(request, "inode", 0), displaced)
        directory = deletes_in(request, displaced)
        late, written = self.tree.late, request.inode if isinstance(request, Publish) else 0
        change = LoggedChange(
            request.METHOD,
            list(to_wire(request)),
            time_ns,
            made,
            target,
            displaced,
            is_in_doubt=is_in_doubt,
            is_append=is_append,
            ancestors=pack(self.deletions.ancestors(directory)) if directory else b"",
            is_copy=is_copy,
            moment=late.first_write(written) if written else late.now,
            last_moment=late.now,
        )
        late.end_writes(written)
        if is_sent:
            self.append(change)
            self._progress.freeze([self.end - 1])
        elif self._optimises and not is_in_doubt:
            with self._superseding():
                optimise.add(self, change, request)
        else:
            self.append(change)
        for inode in inodes_of(change, request):
            if inode not in self._trails:
                self._bases.drop(inode)
        deleted = target if isinstance(request, Unlink) else displaced
        if deleted in self._trails:
            self._deleted.add(deleted)

    def withdraw(self, number: int, inverse: Change[Any], time_ns: int) -> None:
        """Drop a change that ``inverse`` has just undone locally: see ``optimise.withdraw``."""
        change = self.change(number)
        self._undo.made(inverse, records.subject_of(change, request_of(change)))
        optimise.withdraw(self, number, inverse, time_ns)

    def skip_superseded(self) -> None:
        """Apply ``optimise.skip_superseded`` to the deleted files. No change may be in flight."""
        deleted = self._deleted
        self._deleted = set()
        for inode in sorted(deleted) if self._optimises else ():
            base = self._bases.of(inode)
            known = self.tree.inode(inode)
            is_file = known is not None and known.kind is Kind.FILE
            if is_file and (base is None or not base.attributes.size):
                with self._superseding():
                    optimise.skip_superseded(self, inode)

    @contextmanager
    def _superseding(self) -> Iterator[None]:
        """Enclose an optimisation, which may move the effect of a change to a later one."""
        self._first_changed = self.end
        revision = self.revision
        yield
        for barrier in self._barriers:
            if self._first_changed < barrier.end:
                last = max(self.written_since(revision), default=0)
                barrier.end = max(barrier.end, last + 1)

    # --- the Log protocol of `optimise.py`

    @property
    def moment(self) -> int:
        """That of a change which is made now: see `tree/late_updates.py`."""
        return self.tree.late.now

    def change(self, number: int) -> LoggedChange:
        """The change with this number."""
        packed = self._kv.get(keys.numbered(records.LOGGED, number))
        assert packed is not None, f"change {number} is in the log"
        return decoded(LoggedChange, packed)  # type: ignore[no-any-return]

    def is_open(self, number: int) -> bool:
        """Whether a change may still be replaced."""
        is_free = not self._progress.is_frozen(number) and self.has(number)
        return is_free and not self.change(number).is_in_doubt

    def has(self, number: int) -> bool:
        """Whether a change is in the log."""
        return self._kv.get(keys.numbered(records.LOGGED, number)) is not None

    def is_last(self, number: int) -> bool:
        """Whether no change was added after this one."""
        return number == self._settings.value.next_change - 1

    def append(self, change: LoggedChange) -> None:
        """Append a change without optimising it."""
        if not self._count:
            self._forget_renamed()
        number = self._settings.value.next_change
        self._settings.update(next_change=number + 1)
        self._write(number, change)

    def put(self, number: int, change: LoggedChange) -> None:
        """Store a change under a number, replacing any existing change."""
        if self.has(number):
            self.remove(number)
        self._write(number, change)
        self._rewritten.add(number)

    def take_rewritten(self) -> set[int]:
        """Return and reset the changes that ``put`` has stored."""
        rewritten = self._rewritten
        self._rewritten = set()
        return rewritten

    def remove(self, number: int) -> None:
        """Remove a change."""
        self._first_changed = min(self._first_changed, number)
        self._removed(number, self.change(number))

    def inode(self, number: int) -> Inode | None:
        """The local state of an inode."""
        return self.tree.inode(number)

    def _write(self, number: int, change: LoggedChange) -> None:
        self._kv.put(keys.numbered(records.LOGGED, number), pack(change))
        self._note(number, change, request_of(change))

    def _note(self, number: int, change: LoggedChange, request: Change[Any]) -> None:
        self._trails.added(number, change, request)
        if change.is_in_doubt:
            self.in_doubt.add(number)
        self.revision += 1
        self._written_in[number] = self.revision
        self._count += 1
        self._bytes += _size(change)

    def _removed(self, number: int, change: LoggedChange) -> set[int]:
        """Delete a change. Return the inodes that it affected."""
        self._kv.delete(keys.numbered(records.LOGGED, number))
        self._progress.unfreeze(number)
        self._rewritten.discard(number)
        self.in_doubt.discard(number)
        del self._written_in[number]
        self._count -= 1
        self._bytes -= _size(change)
        return self._trails.removed(number, change, request_of(change))

    # --- changes that were sent

    def done(self, number: int, change: LoggedChange) -> dict[int, Base | None]:
        """Remove a change that was applied or recorded as a conflict. Return the bases of the
        inodes that have no further changes."""
        settled = {}
        self.done_count += 1
        for inode in self._removed(number, change):
            if inode not in self._trails:
                settled[inode] = self._bases.of(inode)
                self._bases.drop(inode)
        self.tree.late.tidy()
        return settled

    # --- remote names of local entries

    def renamed(self, directory: int, name: bytes, remote: bytes) -> None:
        """Record that a local name maps to another remote name, because another client has used it.
        Later changes in the log apply to the remote name."""
        key = keys.named(records.RENAMED, directory, name)
        if name == remote:
            self._kv.delete(key)
        else:
            self._kv.put(key, remote)

    def remote_name(self, directory: int, name: bytes) -> bytes:
        """The remote name of a local entry."""
        return self._kv.get(keys.named(records.RENAMED, directory, name)) or name

    def _forget_renamed(self) -> None:
        """Drop the name mappings. The mount has used the remote names since the log became
        empty."""
        for key, _ in list(self._kv.scan(records.RENAMED)):
            self._kv.delete(key)


def _size(change: LoggedChange) -> int:
    """The approximate size of a change in memory."""
    return 200 + sum(
        len(field) for field in (*change.fields, change.ancestors) if isinstance(field, bytes)
    )
