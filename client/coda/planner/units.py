"""Divides the offline log into *units*: changes that the servers must apply together.

A change *needs* later changes if the servers would otherwise show a state that never existed
locally, or that existed only within a save. A unit is the shortest run of the log that has all the
needs of its changes. If that run is too long, the unit has only the needed changes and their
prerequisites, which are then sent before earlier, unrelated changes.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Container, Iterator
from functools import cache
from typing import Any, NamedTuple, Protocol

from ....fs import acl
from ....fs.attributes import Attributes, Kind
from ....fs.messages.meta import (
    Change,
    Link,
    Publish,
    RemoveDirectory,
    Rename,
    RenameFlags,
    SetAttributes,
)
from ..disconnected.conflicts import Conflicts
from ..disconnected.control_directories import ControlDirectories
from ..disconnected.file_sets import FileSet
from ..disconnected.local_parts import LocalParts
from ..disconnected.offline_log import OfflineLog
from ..tree.records import (
    Base,
    EntryKey,
    LoggedChange,
    directories_of,
    entries_of,
    entry_freed_by,
    entry_given_by,
    request_of,
    subject_of,
)
from ..tree.tree import Tree


class Item(NamedTuple):
    """A logged change, with the inode that it creates, changes, moves or removes."""

    number: int
    change: LoggedChange
    request: Change[Any]
    subject: int

    @property
    def sets_attributes(self) -> bool:
        """Whether the change affects neither entries nor contents."""
        return not (entries_of(self.request) or isinstance(self.request, Publish))

    @property
    def is_exchange(self) -> bool:
        """Whether the change moves two inodes."""
        return isinstance(self.request, Rename) and bool(self.request.flags & RenameFlags.EXCHANGE)

    @property
    def sets_permissions(self) -> bool:
        """Whether the change sets the mode, the owner, the group or the ACL."""
        request = self.request
        if isinstance(request, SetAttributes):
            return (request.mode, request.uid, request.gid) != (None, None, None)
        return self.sets_attributes and getattr(request, "name", b"") == acl.ACCESS


Unit = list[Item]


class LocalFacts(Protocol):
    """The parts of ``Local`` that the planner reads."""

    @property
    def log(self) -> OfflineLog: ...

    @property
    def tree(self) -> Tree: ...

    @property
    def parts(self) -> LocalParts: ...

    @property
    def conflicts(self) -> Conflicts: ...


class LocalState:
    """Queries of the log and the local tree, valid until either changes."""

    def __init__(self, local: LocalFacts) -> None:
        self.log = local.log
        self.tree = local.tree
        self.controls = ControlDirectories(local.log)
        self._conflicts = local.conflicts
        self._bases = local.parts.bases
        self._send_progress = local.parts.send_progress
        self._items: dict[int, Item] = {}
        self._sets: dict[EntryKey, FileSet | None] = {}
        self._paths: dict[int, list[int]] = {}

    def item(self, number: int) -> Item:
        """The change with this number."""
        if number not in self._items:
            request = request_of(change := self.log.change(number))
            self._items[number] = Item(number, change, request, subject_of(change, request))
        return self._items[number]

    def own(self, inode: int) -> list[Item]:
        """The changes whose subject is this inode, in order."""
        return [self.item(number) for number in sorted(self.log.trail(inode).own)]

    def next_at(self, entry: EntryKey, after: int) -> Item | None:
        """The next change of a name."""
        numbers = self.log.changes_at(entry)
        at = bisect_right(numbers, after)
        return self.item(numbers[at]) if at < len(numbers) else None

    def base(self, inode: int) -> Base | None:
        """The stored base of an inode."""
        return self._bases.of(inode)

    def common_size(self, base: Attributes) -> int:
        """See ``LogBases.common_size``."""
        return self._bases.common_size(base)

    @property
    def refused_until(self) -> int:
        """See ``ChannelRecord``."""
        return self._send_progress.channel.refused_until

    def is_linked(self, inode: int) -> bool:
        """Whether an inode has a name after all changes."""
        known = self.tree.inode(inode)
        return known is not None and known.links > 0

    def is_kind(self, inode: int, kind: Kind) -> bool:
        """Whether an inode is cached, and of this kind."""
        known = self.tree.inode(inode)
        return known is not None and known.kind is kind

    def has_listed_version(self, inode: int) -> bool:
        """Whether a conflict holds the local data of a file."""
        return self._conflicts.has_version(self.tree.path(inode))

    def is_conflicted(self, path: str, change: int) -> bool:
        """Whether a conflict that affects a path was listed after a change was logged."""
        return any(conflict.until > change for conflict in self._conflicts.affecting(path))

    def upwards(self, directory: int) -> list[int]:
        """A directory and its ancestors, after all changes."""
        if directory not in self._paths:
            self._paths[directory] = self.tree.upwards(directory)
        return self._paths[directory]

    def above(self, inode: int) -> list[int]:
        """The ancestors of an inode after all changes, the parent first."""
        entry = self.tree.entry(inode)
        return [] if entry is None else self.upwards(entry[0])

    def entries_affected(self, item: Item) -> list[EntryKey]:
        """The names that a change uses, and the last name of a file that it creates or writes."""
        is_written = item.change.made or isinstance(item.request, Publish)
        last = self.tree.entry(item.subject) if is_written else None
        return list(dict.fromkeys([*entries_of(item.request), *([last] if last else [])]))

    def set_of(self, entry: EntryKey) -> FileSet | None:
        """The file set to which a name belongs."""
        if entry not in self._sets:
            self._sets[entry] = self.log.file_set(entry)
        return self._sets[entry]

    def saved_entry(self, item: Item) -> EntryKey | None:
        """If a Link makes the backup of a file that a rename then replaces, the file's entry."""
        base = self.base(item.subject) if isinstance(item.request, Link) else None
        if base is None or not entries_of(item.request)[0][1].startswith(base.name):
            return None
        if (base.parent, base.name) in entries_of(item.request):
            return None
        later = self.next_at((base.parent, base.name), item.number)
        is_replaced = (
            later and later.change.displaced == item.subject and entry_freed_by(later.request)
        )
        return (base.parent, base.name) if is_replaced else None

    # --- dependencies

    def needs(self, item: Item) -> Iterator[int]:
        """The changes that stand or fall with a change."""
        request = item.request
        if item.change.made:
            yield from self.log.trail(item.subject).stores
        if isinstance(request, Publish):  # it sends the newest data, which belongs to later names
            stores = self.log.trail(item.subject).stores
            until = max(max(store, self.item(store).change.until) for store in stores)
            own = (other for other in self.own(item.subject) if not other.sets_attributes)
            yield from (
                other.number for other in own if other.number < until or other.number in stores
            )
        elif self.is_kind(item.subject, Kind.FILE):
            # A name in use must not be missing, or lead to a file whose data was superseded.
            given = None if self.is_linked(item.subject) else entry_given_by(request)
            for entry in filter(None, (entry_freed_by(request), given, self.saved_entry(item))):
                if self.tree.find(*entry) and (later := self.next_at(entry, item.number)):
                    yield later.number
        for files in filter(None, map(self.set_of, self.entries_affected(item))):
            for entry in files.entries:
                yield from self.log.changes_at(entry)
                yield from self.log.trail(self.tree.find(*entry) or 0).stores

    def protections(self, item: Item) -> Iterator[int]:
        """The changes that may restrict the access to the data of a Publish."""
        if isinstance(item.request, Publish):
            yield from (other.number for other in self.own(item.subject) if other.sets_attributes)
            for directory in self.above(item.subject) if item.change.until else ():
                own = self.log.trail(directory).own
                yield from (number for number in own if number < item.change.until)

    def position(self, item: Item) -> tuple[int, int]:
        """The order within a unit. The newest data follows the moves to other directories that came
        before it."""
        moves = [
            other.number
            for other in (self.own(item.subject) if item.change.until else ())
            if other.number < item.change.until
            and len(set(directories_of(other.request))) > 1
            and (not other.change.displaced or self.is_linked(other.change.displaced))
        ]
        return max([item.number, *moves]), -item.number

    def span(self, item: Item) -> int:
        """The last change that should accompany a change, if all between do."""
        if item.change.made:  # the temporary name of a save
            return max(
                (other.number for other in self.own(item.subject) if other.change.displaced),
                default=0,
            )
        base = self.base(item.subject) if item.change.until else None
        overwrites = base is not None and base.attributes.size and not item.change.is_append
        return item.change.until - 1 if overwrites else 0

    def prerequisites(self, item: Item) -> Iterator[int]:
        """The earlier changes that must be sent before a change."""
        inodes = {item.subject, item.change.displaced}
        inodes.update(*map(self.upwards, directories_of(item.request)))
        related = [
            *(self.log.trail(inode).own for inode in inodes),
            *(
                trail[: bisect_left(trail, item.number)]
                for trail in map(self.log.changes_at, entries_of(item.request))
            ),
        ]
        return (number for numbers in related for number in numbers if number < item.number)


def units_of(
    state: LocalState, window: list[int], limit: int, absent: Container[int] = ()
) -> Iterator[Unit]:
    """The units that begin within a run of the log, each of at most ``limit`` changes. ``absent``:
    changes that count as not logged."""
    taken: set[int] = set()

    def is_left(number: int) -> bool:
        return number not in taken and number not in absent

    beyond = next(
        (number for number, _ in state.log.all(max(window, default=0)) if is_left(number)),
        state.log.end,
    )

    @cache
    def reach(number: int) -> int:
        item = state.item(number)
        needed = filter(is_left, (*state.needs(item), *state.protections(item)))
        return max(number, state.span(item), *needed)

    left = list(filter(is_left, window))
    while left:
        run = _run(left, left[limit] if len(left) > limit else beyond, reach)
        unit = [state.item(number) for number in run]
        unit = unit or _closure(state, left[0], limit, is_left) or [state.item(left[0])]
        taken.update(item.number for item in unit)
        left = left[len(run) :] if run else [number for number in left if number not in taken]
        if unit[-1].number > min(left[:1], default=0):  # it passes changes that may need it
            reach.cache_clear()
        yield unit


def _run(numbers: list[int], beyond: int, reach: Callable[[int], int]) -> list[int]:
    """The shortest prefix that has the ``reach`` of its changes; empty if that is ``beyond``."""
    last = numbers[0]
    for at, number in enumerate(numbers):
        if number > last:
            return numbers[:at]
        last = max(last, reach(number))
        if last >= beyond:
            return []
    return numbers


def _closure(state: LocalState, first: int, limit: int, is_left: Callable[[int], bool]) -> Unit:
    found = {first}
    todo = [first]
    while todo:
        item = state.item(todo.pop())
        removes_directory = isinstance(item.request, RemoveDirectory) or state.is_kind(
            item.change.displaced, Kind.DIRECTORY
        )
        more = {*state.needs(item), *state.protections(item), *state.prerequisites(item)} - found
        todo += filter(is_left, more)
        found.update(todo)
        if len(found) > limit or (removes_directory and item.number != first):
            return []
    return [state.item(number) for number in sorted(found)]
