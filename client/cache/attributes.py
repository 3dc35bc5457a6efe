"""Caches the attributes, extended attributes and symlink targets of inodes, with their validity.

No call blocks. Replies may arrive out of order: a reply with a lower ``change`` is stale and is
ignored.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from itertools import islice

import msgspec

from ...fs.attributes import Attributes, Kind
from ...fs.flight_recorder import recorder
from ...fs.ids import ROOT
from ...fs.limits import ATTRIBUTES_CACHED_MAX, FETCH_MAX_BYTES
from ...fs.messages.leases import Scope
from ...fs.ports.clock import Clock
from ..leases.table import LeaseTable
from ..leases.turns import Turns
from ..modes import Validity, ValidityBasis

NS_PER_MS = 1_000_000
ROOT_SCOPE = Scope(ROOT, [])
"""The default scope, for a write lease that specifies none."""


def may_share_data(old_size: int, size: int) -> bool:
    """Whether to compare the cached data of a changed file with its checksums. A small file that
    has not grown is fetched again about as quickly."""
    return size > old_size > 0 or size == old_size > FETCH_MAX_BYTES


class Cached(msgspec.Struct, eq=False, gc=False):
    """The cache entry of an inode. An extended attribute that is None is known to be absent."""

    attributes: Attributes
    seen_ns: int = 0
    valid_until_ns: int = 0
    parent: int = 0
    """The directory in which the inode was last found."""
    xattrs_complete: bool = False
    xattrs: dict[bytes, bytes | None] = {}
    xattrs_predicted: bool = False
    """Whether this client has derived the ACLs from the directory. They are valid only with the
    lease, because a replayed creation inherits the default ACL of a later time."""
    limited: bool = True
    """Changes must be sent to the servers even under a write lease."""
    scope: Scope = ROOT_SCOPE
    """The volume of the inode and its quotas, as of the last write lease."""
    changing: int = 0
    """The number of this client's changes in flight. Other clients may see them before the reply
    arrives."""
    changes_in_parts: bool = False
    """See ``File.changes_in_parts``, which this outlasts."""
    target: bytes | None = None

    def knows(self, xattr: bytes) -> bool:
        """Whether the value of an extended attribute, or its absence, is cached."""
        return self.xattrs_complete or xattr in self.xattrs

    def trust_ms(self, now_ns: int) -> int:
        """The remaining time to live of the attributes."""
        left_ns = self.valid_until_ns - now_ns
        return left_ns // NS_PER_MS if left_ns > 0 else 0


class AttributesCache:
    """The attributes of all inodes; the least recently used are evicted first."""

    def __init__(
        self,
        clock: Clock,
        trust: Validity,
        leases: LeaseTable,
        lease_until_ns: Callable[[], int],
        capacity: int = ATTRIBUTES_CACHED_MAX,
    ) -> None:
        """``lease_until_ns`` returns the time at which leases expire unless they are renewed."""
        self.leases = leases
        self.owned = leases.may_change
        """Whether this client holds a write lease, assuming that the session has not expired."""
        self._readable = leases.readable
        """Each of these inodes has an entry."""
        self.turns = Turns()
        self._contended = self.turns.contended
        self._clock = clock
        self._trust = trust
        self._by_lease = trust.basis is ValidityBasis.LEASED
        self._by_age = trust.basis is ValidityBasis.UNTIL
        self._lease_until_ns = lease_until_ns
        self._capacity = capacity
        self._timed: set[int] = set()
        """The inodes that were given a time to live since ``expire_all``."""
        self._entries: OrderedDict[int, Cached] = OrderedDict()
        self.peek: Callable[[int], Cached | None] = self._entries.get
        """The entry of an inode, valid or not, without changing the LRU order."""

    def see(self, attributes: Attributes, *, own: int = 0, leased: int = 0) -> Cached | None:
        """Cache attributes that a server returned after ``own`` changes by this client.

        Return None if they are stale. Otherwise they become valid, in some modes only if
        ``leased``.
        """
        entry = self._entries.get(attributes.inode)
        if recorder.is_on:
            recorder.record(
                attributes.inode,
                "attributes seen",
                version=attributes.data_version,
                size=attributes.size,
                change=attributes.change,
                own=int(own),
                leased=leased,
            )
        if entry is None:
            entry = self._entries[attributes.inode] = Cached(attributes)
            if len(self._entries) > self._capacity:
                self.leases.forgotten(self._entries.popitem(last=False)[0])
        else:
            change = entry.attributes.change
            if attributes.change < change:
                return None
            is_in_doubt = entry.xattrs_predicted and attributes.inode not in self._readable
            if attributes.change > change + own or is_in_doubt:
                entry.xattrs = {}
                entry.xattrs_complete = entry.xattrs_predicted = False
            if attributes.data_version != entry.attributes.data_version:
                entry.changes_in_parts = not own and may_share_data(
                    entry.attributes.size, attributes.size
                )
            entry.attributes = attributes
        if leased:
            self.leases.granted(attributes.inode, leased)
        if not attributes.has_xattrs:
            # Few inodes have extended attributes. This answers the kernel's ACL requests, one per
            # path component, from the cache.
            if entry.xattrs:
                entry.xattrs = {}
            entry.xattrs_complete = True
        entry.seen_ns = entry.valid_until_ns = self._clock.monotonic_ns()
        if self._by_age:  # skipping the call speeds up large listings
            unchanged_ns = self._clock.wall_ns() - max(attributes.mtime_ns, attributes.ctime_ns)
            entry.valid_until_ns += self._trust.ttl_ms_for(unchanged_ns // NS_PER_MS) * NS_PER_MS
            self._timed.add(attributes.inode)
            if len(self._timed) > 2 * self._capacity:
                self._timed.intersection_update(self._entries)
        return entry

    def add_leased(self, found: Mapping[int, Attributes], parent: int, generation: int) -> None:
        """``see`` for leased inodes without an entry, which were found in one directory."""
        now_ns = self._clock.monotonic_ns()
        for inode, attributes in found.items():
            self._entries[inode] = Cached(
                attributes, now_ns, now_ns, parent, not attributes.has_xattrs
            )
        self.leases.granted_all(found, generation)
        while len(self._entries) > self._capacity:
            self.leases.forgotten(self._entries.popitem(last=False)[0])

    def leased(self, inodes: Iterable[int]) -> dict[int, Attributes]:
        """The attributes of those inodes that are valid until the end of the session lease. Inodes
        that other clients wait for are left out, because their use must be recorded."""
        return {
            inode: entry.attributes
            for inode in inodes
            if inode in self._readable
            and inode not in self._contended
            and not (entry := self._entries[inode]).changing
        }

    def recent(self, count: int) -> list[int]:
        """The most recently used inodes, the latest first."""
        return list(islice(reversed(self._entries), count))

    def get(self, inode: int) -> Cached | None:
        """The entry of an inode, valid or not."""
        entry = self._entries.get(inode)
        if entry is not None:
            self._entries.move_to_end(inode)
        return entry

    def get_valid(self, inode: int) -> Cached | None:
        """The entry, if it is valid now."""
        entry = self._entries.get(inode)
        if entry is None:
            return None
        self._entries.move_to_end(inode)
        now_ns = self._clock.monotonic_ns()
        if self._by_lease:
            if inode in self._contended:
                self.note_use(inode)
            is_leased = inode in self._readable and not entry.changing
            return entry if is_leased and now_ns < self._lease_until_ns() else None
        return entry if entry.valid_until_ns > now_ns else None

    def valid_ns(self, entry: Cached, lease_until_ns: int | None = None) -> int:
        """How much longer an entry is valid; 0 or less if it is invalid. A caller with many entries
        passes the end of the session lease."""
        now_ns = self._clock.monotonic_ns()
        if not self._by_lease:
            return entry.valid_until_ns - now_ns
        if entry.attributes.inode not in self._readable or entry.changing:
            return 0
        if entry.attributes.inode in self._contended:
            self.note_use(entry.attributes.inode)
        return (self._lease_until_ns() if lease_until_ns is None else lease_until_ns) - now_ns

    def has_session_lease(self) -> bool:
        """Whether the session lease lasts, without which no lease is valid."""
        return self._clock.monotonic_ns() < self._lease_until_ns()

    def is_leased(self, inode: int) -> bool:
        """Whether a lease guarantees that no other client has changed the cached inode."""
        return inode in self._readable and self._clock.monotonic_ns() < self._lease_until_ns()

    def trust_ms(self, inode: int) -> int:
        """The remaining time to live of the entry."""
        entry = self._entries.get(inode)
        return 0 if entry is None else entry.trust_ms(self._clock.monotonic_ns())

    def all_valid(self, inodes: Iterable[int]) -> bool:
        """Whether the entries of all these inodes are valid now."""
        now_ns = self._clock.monotonic_ns()
        if self._by_lease:
            readable = self._readable if now_ns < self._lease_until_ns() else ()
            return all(inode in readable and not self._entries[inode].changing for inode in inodes)
        entries = map(self._entries.get, inodes)
        return all(entry is not None and entry.valid_until_ns > now_ns for entry in entries)

    def expire_all(self) -> None:
        """End every time to live. Names and listings are valid only with their directory."""
        timed = self._timed
        self._timed = set()
        for inode in timed:
            self.invalidate(inode)

    def invalidate(self, inode: int) -> None:
        """Invalidate the entry."""
        entry = self._entries.get(inode)
        if entry is not None:
            entry.valid_until_ns = 0
        self.leases.forgotten(inode)

    # --- leases

    def note_use(self, inode: int) -> None:
        """Record that a call relies on the lease of an inode, if there is one."""
        if inode in self._contended and inode in self._readable:
            self.turns.used(inode, self._clock.monotonic_ns(), writes=self.owned(inode))

    def has_write_lease(self, inode: int) -> bool:
        """Whether this client holds a write lease: no other client may cache or change the
        inode."""
        return self.owned(inode) and self.has_session_lease()

    def write_lease_number(self, inode: int, since: int = 0) -> int:
        """See ``LeaseTable.number``."""
        return self.leases.number(inode, since) if self.has_session_lease() else 0

    def predictable(self, inode: int) -> Attributes | None:
        """The attributes, if the inode is ``owned``, has no change in flight, and the effect of a
        change can be predicted."""
        if not self.owned(inode):
            return None
        if inode in self._contended:
            self.note_use(inode)
        entry = self._entries[inode]
        return None if entry.changing or entry.limited else entry.attributes

    def grant_write_lease(
        self, inode: int, generation: int, scope: Scope | None = None, *, limited: bool = False
    ) -> None:
        """Record a granted write lease. ``limited``: see ``Node``."""
        self.leases.granted_write(inode, generation)
        self.note_use(inode)
        entry = self._entries.get(inode)
        if entry is not None:
            entry.limited = limited
            entry.scope = scope or ROOT_SCOPE

    def begin_change(self, inodes: Iterable[int]) -> Callable[[], None]:
        """Mark a change by this client as in flight: other clients may see it before the reply
        arrives. Call the returned function when the outcome is known."""
        changing = [entry for inode in inodes if (entry := self._entries.get(inode)) is not None]
        for entry in changing:
            entry.changing += 1

        def ended() -> None:
            for entry in changing:
                entry.changing -= 1

        return ended

    def lose(self, inode: int) -> None:
        """Drop a deleted inode. A directory keeps its attributes, with a link count of 0: a process
        that reached it through a leased dentry may still request them."""
        self.leases.forgotten(inode)
        entry = self._entries.pop(inode, None)
        if entry is not None and self._by_lease and entry.attributes.kind is Kind.DIRECTORY:
            self._entries[inode] = Cached(msgspec.structs.replace(entry.attributes, links=0))

    def forget(self, inode: int) -> None:
        self.leases.forgotten(inode)
        self._entries.pop(inode, None)
