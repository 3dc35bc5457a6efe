"""Reintegrates the control directory of a repository as a whole.

Before its offline changes are sent, it is compared with the servers:

| changed more than caches | result |
|---|---|
| no other client | the changes are sent, and their caches win (`planner/cache_rules.py`) |
| only other clients | the changes are dropped |
| both | the local version becomes a conflict copy (`repository_fork.py`) |
"""

import logging
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import count

from ....fs.attributes import Attributes, Kind
from ....fs.errors import TideError
from ....fs.messages.meta import Unlink
from ...merge.conflict_names import conflict_date, conflict_name
from ...wholefile.store import Containers
from ..disconnected.conflicts import RemoteEntry
from ..disconnected.control_directories import WRAPPER_STEM, Place, Role
from ..disconnected.local import Local
from ..disconnected.servers import DisconnectableServers
from ..planner.plan import Plan, Setting
from ..planner.units import Item, LocalState
from ..resolution.digests import read_repository
from ..tree.records import FIRST_LOCAL_INODE, EntryKey
from ..tree.tree import path_of
from .channel import Ledger
from .queries import Listings, Queries, ignoring_refusal
from .repository_comparison import LocalRepository, RemoteChanges
from .repository_fork import Destination, Separation

log = logging.getLogger(__name__)

REPEATS_MAX = 3
"""How often a conflict in a plan causes another comparison, before the rules for files apply."""


class Repositories:
    """The repositories of one session."""

    def __init__(
        self,
        queries: Queries,
        local: Local,
        servers: DisconnectableServers,
        containers: Containers,
        ledger: Ledger,
        setting: Setting,
    ) -> None:
        self._bases = local.parts.bases
        self._queries = queries
        self._meta = queries.meta
        self._local = local
        self._log = local.log
        self._tree = local.tree
        self._connectivity = local.connectivity
        self._servers = servers
        self._numbers = servers.numbers
        self._revalidation = servers.revalidation
        self._containers = containers
        self._ledger = ledger
        self._setting = setting
        self._compared_until: dict[int, int] = {}
        """For each control directory, the end of the log at its last comparison."""
        self._repeats: Counter[int] = Counter()

    # --- when to compare

    def uncompared(self, items: Iterable[Item]) -> tuple[Place, Item] | None:
        """A control directory that must be compared before these changes are sent, and why."""
        state = LocalState(self._local)
        for item in items:
            for top in self._affected(state, item):
                if item.number >= self._compared_until.get(top.top, 0):
                    return top, item
        return None

    def rejects(self, plan: Plan) -> bool:
        """Whether a plan needs a comparison first. It does if it has a conflict in a control
        directory, which another client must have changed since the last comparison."""
        state = LocalState(self._local)
        planned = []
        conflicted = set[int]()
        for outcome in plan.outcomes:
            items = [state.item(number) for number in outcome.effects.changes]
            planned += items
            for item in items if outcome.effects.conflicts else ():
                conflicted.update(top.top for top in self._affected(state, item))
        for top in conflicted:
            if self._repeats[top] < REPEATS_MAX:
                self._repeats[top] += 1
                self._compared_until.pop(top, None)
        return self.uncompared(planned) is not None

    def _affected(self, state: LocalState, item: Item) -> Iterator[Place]:
        """The control directories in which an offline change affects data or caches."""
        is_offline = self._connectivity.phase.locks_are_local
        if item.change.is_copy or not (is_offline or item.number < self._log.offline_until):
            return
        for place in map(state.controls.of_entry, state.entries_affected(item)):
            if place is not None and place.role in (Role.DATA, Role.CACHE):
                yield place._replace(path=b"")
        is_new = item.change.made and state.is_kind(item.subject, Kind.DIRECTORY)
        if is_new and (place := state.controls.of_directory(item.subject)) and not place.path:
            yield place

    # --- one comparison

    async def compare(self, top: Place, item: Item) -> None:
        """Compare a control directory with the servers, and adapt the log to the result."""
        if top.top in self._compared_until:
            del self._repeats[top.top]
        try:
            await self._compare(top, item.change.time_ns)
        except TideError as error:
            if not error.is_volume_gone:  # else the planner lists all changes
                raise
        self._compared_until[top.top] = self._log.end

    async def _compare(self, top: Place, time_ns: int) -> None:
        if any(item.change.is_copy for item in LocalState(self._local).own(top.top)):
            return  # the copy has not begun to arrive
        listings: Listings = {}
        entry, host = await self._find(top.top)
        number = self._numbers.existing(top.top)
        if not number and host is None:
            return
        now = (await self._queries.attributes({number: number})).get(number) if number else None
        is_replaced = now is None or not now.links
        # Programs can change the log during each wait, so the decision is made again after it.
        while True:
            ours = LocalRepository(LocalState(self._local), top)
            if not is_replaced:
                theirs = self._remote_changes(ours, listings)
                if theirs.missing and not theirs.has_changed_data:
                    await self._queries.list_into(listings, theirs.missing)
                    continue
                if not theirs.has_changed_data:
                    self._setting.rewritten_caches[top.top] = theirs.caches
                    self._warn_of_replaced(ours, theirs)
                    return
            self._setting.rewritten_caches.pop(top.top, None)
            forks = ours.has_changed_data
            if forks and not (ours.is_separable and self._can_move(top.top)):
                return
            roots = {version.inode for version in (now, host) if version is not None}
            if forks and await self._read(listings, roots):
                continue
            if await self._unlock(ours, listings, forks=forks):
                continue
            separation = Separation(
                self._local, self._servers, self._containers, self._ledger, ours, time_ns
            )
            if forks:
                wrapper = self._free_name(listings[host.inode] if host else {}, time_ns)
                separation.fork(Destination(entry, host, wrapper), listings)
            else:
                separation.drop_caches()
            return

    def _warn_of_replaced(self, ours: LocalRepository, theirs: RemoteChanges) -> None:
        """A cache may be the only record of staged changes, which look like a refresh."""
        renamed = ours.logged_entries(Role.CACHE)
        for entry, cache in theirs.caches.items():
            if cache.theirs is not None and (entry in renamed or self._log.stores(cache.inode)):
                log.warning(
                    "%s: the local version replaces one that another client has written. If that"
                    " has staged changes, `tidefs trash list` finds it",
                    path_of(self._tree, entry),
                )

    def _remote_changes(self, ours: LocalRepository, listings: Listings) -> RemoteChanges:
        is_current = self._revalidation.has_remote_data
        return RemoteChanges(ours, self._numbers, self._containers.newest, is_current, listings)

    def _can_move(self, directory: int) -> bool:
        tree = self._tree
        is_root = directory == tree.mounted or directory in tree.volume_roots()
        return not is_root and tree.entry(directory) is not None

    async def _find(self, top: int) -> tuple[RemoteEntry, Attributes | None]:
        """The remote entry of a control directory, and the directory that has it. A directory that
        the log removes from there does not count."""
        base = self._bases.of(top)
        entry = (base.parent, base.name) if base and base.parent else self._tree.entry(top)
        directory, name = entry = entry or (top, b"")
        names = [name]
        while not self._numbers.existing(directory):
            if (above := self._tree.entry(directory)) is None:
                return RemoteEntry(0, name), None
            directory = above[0]
            names.insert(0, self._log.remote_name(*above))
        number = self._numbers.existing(directory)
        found = None
        remote = RemoteEntry(number, b"/".join(names))
        for part in filter(None, names):
            if (found := await self._queries.lookup(number, part)) is None:
                return remote, None
            number = found.inode
            if self._is_taken_away(self._numbers.to_local(number), top):
                return remote, None
        return remote, found if found is not None and found.kind is Kind.DIRECTORY else None

    def _is_taken_away(self, directory: int, top: int) -> bool:
        """Whether the log removes or moves a directory that does not lead to ``top``."""
        is_moved = any(item.change.target for item in LocalState(self._local).own(directory))
        return is_moved and directory not in self._tree.upwards(top)

    async def _read(self, listings: Listings, roots: set[int]) -> bool:
        """Complete the listings of control directories. Return whether any was missing."""
        before = len(listings)
        for root in sorted(roots):
            await read_repository(self._queries, root, listings)
        return len(listings) > before

    async def _unlock(self, ours: LocalRepository, listings: Listings, *, forks: bool) -> bool:
        """Remove the remote lock files whose removal would otherwise never be sent. Return whether
        that took a request."""
        entries = ours.logged_entries(Role.LOCK)
        if forks:
            entries += filter(lambda entry: self._is_own_lock(ours, entry), self._entries(ours))
        directories = {self._numbers.existing(directory) for directory, _ in entries} - {0}
        if missing := directories - listings.keys():
            await self._queries.list_into(listings, missing)
            return True
        found = []
        for entry in dict.fromkeys(entries):
            directory = self._numbers.existing(entry[0])
            number = self._numbers.existing(self._log.inode_before(entry))
            theirs = listings.get(directory, {}).get(entry[1])
            if theirs is not None and theirs.inode == number:
                found.append(Unlink(directory, entry[1]))
        for request in found:
            with ignoring_refusal():
                await self._meta.call(request)
            del listings[request.parent][request.name]
        return bool(found)

    def _entries(self, ours: LocalRepository) -> list[EntryKey]:
        return [(at, name) for at in ours.directories for name, _ in self._tree.names(at)]

    def _is_own_lock(self, ours: LocalRepository, entry: EntryKey) -> bool:
        """Whether an entry is a lock file that was created offline."""
        is_own = (self._tree.find(*entry) or 0) >= FIRST_LOCAL_INODE
        return is_own and ours.place(entry).role is Role.LOCK

    def _free_name(self, listing: dict[bytes, Attributes], time_ns: int) -> bytes:
        host = self._setting.host
        date = conflict_date(time_ns, is_ref=True)
        names = (conflict_name(WRAPPER_STEM, host, date, at, is_ref=True) for at in count(1))
        return next(name for name in names if name not in listing)
