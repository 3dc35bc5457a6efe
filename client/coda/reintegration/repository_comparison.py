"""Finds what each side has changed in a control directory. Does no I/O.

The cached subtree without its logged changes is the base. It includes the changes that this mount
has sent, so any difference from the servers is another client's.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator

from ....fs.attributes import Attributes, Kind
from ..disconnected.control_directories import Place, Role
from ..disconnected.inode_numbers import InodeNumbers
from ..planner.cache_rules import RewrittenCache
from ..planner.units import Item, LocalState
from ..planner.working_copy import Contents, is_unchanged
from ..tree.records import EntryKey, entries_of
from .queries import Listings


class LocalRepository:
    """The cached inodes of a control directory and their logged changes, valid until the log or
    the tree changes."""

    def __init__(self, state: LocalState, top: Place) -> None:
        self.state = state
        self.top = top
        self.directories = {top.top: top}
        """Including those that the log removes. Parents come first."""
        self.inodes = dict.fromkeys([top.top])
        todo = [top.top]
        for directory in todo:
            for inode in self._children(directory):
                if inode in self.inodes or state.tree.inode(inode) is None:
                    continue
                self.inodes[inode] = None
                is_directory = state.is_kind(inode, Kind.DIRECTORY)
                place = state.controls.of_directory(inode) if is_directory else None
                if place is not None and place.top == top.top:
                    self.directories[inode] = place
                    todo.append(inode)
        numbers = {number for inode in self.inodes for number in state.log.trail(inode).own}
        self.items = [state.item(number) for number in sorted(numbers)]
        """The changes of these inodes, some of which can have names elsewhere too."""
        self.made = {item.change.made for item in self.items} - {0}
        self.logged_names: dict[int, set[bytes]] = defaultdict(set)
        for directory, name in (entry for item in self.items for entry in self.inside(item)):
            self.logged_names[directory].add(name)

    def _children(self, directory: int) -> Iterator[int]:
        yield from (inode for _, inode in self.state.tree.names(directory))
        for item in map(self.state.item, self.state.log.trail(directory).entries):
            if item.change.target:
                yield item.change.target
            if item.change.displaced and entries_of(item.request)[-1][0] == directory:
                yield item.change.displaced

    def place(self, entry: EntryKey) -> Place:
        """The place of an entry in one of the ``directories``."""
        return self.directories[entry[0]].below(entry[1])

    def inside(self, item: Item) -> list[EntryKey]:
        """The entries in the control directory that a change uses."""
        return [entry for entry in entries_of(item.request) if entry[0] in self.directories]

    def logged_entries(self, role: Role) -> list[EntryKey]:
        """The entries with this role to which the log gives another inode, or none."""
        log = self.state.log
        entries = ((at, name) for at, names in self.logged_names.items() for name in names)
        return [
            entry
            for entry in entries
            if self.place(entry).role is role
            and log.inode_before(entry) != (log.tree.find(*entry) or 0)
        ]

    @property
    def has_changed_data(self) -> bool:
        """Whether the log changes more than caches, locks and attributes."""
        log = self.state.log
        written = (
            entry for inode in filter(log.stores, self.inodes) for entry in log.tree.names_of(inode)
        )
        return bool(self.logged_entries(Role.DATA)) or any(
            entry[0] in self.directories and self.place(entry).role is Role.DATA
            for entry in written
        )

    @property
    def is_separable(self) -> bool:
        """Whether only new files have moved into or out of the control directory, as Subversion's
        temporary files do. Any other move would change the remote version."""
        return all(
            item.subject in self.made
            and not (item.is_exchange or self.state.is_kind(item.subject, Kind.DIRECTORY))
            for item in self.items
            if 0 < len(self.inside(item)) < len(entries_of(item.request))
        )


class RemoteChanges:
    """The differences between the base and ``listings``. They are complete only if no listing is
    ``missing``. ``is_current``: whether a lease shows that nobody has changed an inode."""

    def __init__(
        self,
        local: LocalRepository,
        numbers: InodeNumbers,
        contents: Callable[[int], Contents | None],
        is_current: Callable[[int], bool],
        listings: Listings,
    ) -> None:
        self.has_changed_data = False
        self.caches: dict[EntryKey, RewrittenCache] = {}
        self.missing: set[int] = set()
        self._local = local
        self._state = local.state
        self._numbers = numbers
        self._contents = contents
        self._is_current = is_current
        self._listings = listings
        self._pairs = [(local.top.top, numbers.existing(local.top.top))]
        self._seen = set(self._pairs)
        for directory, number in self._pairs:
            self._compare(directory, number)

    def _compare(self, directory: int, number: int) -> None:
        """Compare a local directory with a remote one; 0: with none."""
        log = self._state.log
        tree = self._state.tree
        cached = dict(tree.names(directory))
        is_same = number and number == self._numbers.existing(directory)
        if is_same and all(map(self._is_current, [directory, *cached.values()])):
            self._descend_as_cached(directory)
            return
        if number and number not in self._listings:
            self.missing.add(number)
            self._descend_as_cached(directory)  # so that one round trip fetches all listings
            return
        remote = self._listings.get(number, {})
        names = cached.keys() | self._local.logged_names.get(directory, ())
        # Of an incomplete directory, programs have used only the cached names.
        if tree.is_complete(directory) or not self._state.is_linked(directory):
            names |= remote.keys()
        for entry in ((directory, name) for name in sorted(names)):
            before = log.inode_before(entry)
            theirs = remote.get(log.remote_name(*entry))
            if not self._is_same(before, theirs):
                self._note(entry, before, theirs)
            if (below := before or cached.get(entry[1], 0)) in self._local.directories:
                is_directory = theirs is not None and theirs.kind is Kind.DIRECTORY
                self._add_pair(below, theirs.inode if theirs and is_directory else 0)

    def _descend_as_cached(self, directory: int) -> None:
        for _, inode in self._state.tree.names(directory):
            if inode in self._local.directories and (number := self._numbers.existing(inode)):
                self._add_pair(inode, number)

    def _add_pair(self, directory: int, number: int) -> None:
        if (directory, number) not in self._seen:
            self._seen.add((directory, number))
            self._pairs.append((directory, number))

    def _is_same(self, inode: int, theirs: Attributes | None) -> bool:
        if theirs is None or self._numbers.existing(inode) != theirs.inode:
            return theirs is None and not self._numbers.existing(inode)
        if theirs.kind is not Kind.FILE or self._state.tree.inode(inode) is None:
            return True
        return is_unchanged(self._state, self._contents(inode), inode, theirs)

    def _note(self, entry: EntryKey, before: int, theirs: Attributes | None) -> None:
        role = self._local.place(entry).role
        self.has_changed_data |= role is Role.DATA
        if role is Role.CACHE:
            self.caches[entry] = RewrittenCache(before, self._numbers.existing(before), theirs)
