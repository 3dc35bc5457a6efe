"""Caches the attributes, extended attributes and symlink targets of inodes, with their validity.

No call blocks. Replies may arrive out of order: a reply with a lower ``change`` is stale and is
ignored.
"""

from collections import OrderedDict
from collections.abc import Callable, Container, Iterable
from itertools import islice

import msgspec

from ...fs.attributes import Attributes, Kind
from ...fs.ids import ROOT
from ...fs.limits import ATTRIBUTES_CACHED_MAX, KERNEL_LEASE_MARGIN_MS
from ...fs.messages.leases import Scope
from ...fs.ports.clock import Clock
from ..modes import Ground, Trust

NS_PER_MS = 1_000_000
ROOT_SCOPE = Scope(ROOT, [])
"""The default scope, for a write lease that specifies none."""


class Cached:
    """The cache entry of an inode. An extended attribute that is None is known to be absent."""

    __slots__ = (
        "attributes",
        "changing",
        "claim",
        "exclusive",
        "lease",
        "limited",
        "parent",
        "scope",
        "seen_ns",
        "target",
        "trusted_until_ns",
        "xattrs",
        "xattrs_complete",
    )

    def __init__(self, attributes: Attributes) -> None:
        self.attributes = attributes
        self.seen_ns = 0
        self.trusted_until_ns = 0
        self.lease = 0
        """The number of the connection on which the lease was granted; 0: no lease."""
        self.exclusive = False
        self.claim = 0
        """The number of the write lease."""
        self.limited = False
        """Changes must be sent to the servers even under a write lease."""
        self.scope = ROOT_SCOPE
        """The volume of the inode and its quotas, as of the last write lease."""
        self.changing = 0
        """The number of this client's changes in flight. Other clients may see them before the
        reply arrives."""
        self.parent = 0
        """The directory in which the inode was last found."""
        self.target: bytes | None = None
        self.xattrs: dict[bytes, bytes | None] = {}
        self.xattrs_complete = False

    def trust_ms(self, now_ns: int) -> int:
        """The remaining time to live of the attributes."""
        left_ns = self.trusted_until_ns - now_ns
        return left_ns // NS_PER_MS if left_ns > 0 else 0


class AttributesCache:
    """The attributes of all inodes; the least recently used are evicted first."""

    def __init__(
        self,
        clock: Clock,
        trust: Trust,
        lease_until_ns: Callable[[], int],
        capacity: int = ATTRIBUTES_CACHED_MAX,
    ) -> None:
        """``lease_until_ns`` returns the time at which leases expire unless they are renewed."""
        self._clock = clock
        self._trust = trust
        self._by_lease = trust.ground is Ground.LEASED
        self._by_age = trust.ground is Ground.UNTIL
        self._lease_until_ns = lease_until_ns
        self._capacity = capacity
        self._known: OrderedDict[int, Cached] = OrderedDict()
        self.connection = 1
        """Counts the connections on which leases were granted."""
        self._claims = 0

    def see(self, attributes: Attributes, *, own: int = 0, leased: bool = False) -> Cached | None:
        """Cache attributes that a server returned after ``own`` changes by this client.

        Return None if they are stale. Otherwise they become valid, in some modes only if
        ``leased``.
        """
        known = self._known.get(attributes.inode)
        if known is None:
            known = self._known[attributes.inode] = Cached(attributes)
            if len(self._known) > self._capacity:
                self._known.popitem(last=False)
        else:
            change = known.attributes.change
            if attributes.change < change:
                return None
            if attributes.change > change + own:
                known.xattrs = {}
                known.xattrs_complete = False
            known.attributes = attributes
        if leased and known.lease != self.connection:
            known.lease = self.connection
            known.exclusive = False
        if not attributes.has_xattrs:
            # Few inodes have extended attributes. This answers the kernel's ACL requests, one per
            # path component, from the cache.
            if known.xattrs:
                known.xattrs = {}
            known.xattrs_complete = True
        known.seen_ns = known.trusted_until_ns = self._clock.monotonic_ns()
        if self._by_age:  # skipping the call speeds up large listings
            unchanged_ns = self._clock.wall_ns() - max(attributes.mtime_ns, attributes.ctime_ns)
            known.trusted_until_ns += self._trust.for_age(unchanged_ns // NS_PER_MS) * NS_PER_MS
        return known

    def recent(self, count: int) -> list[int]:
        """The most recently used inodes, the latest first."""
        return list(islice(reversed(self._known), count))

    def get(self, inode: int) -> Cached | None:
        """The entry of an inode, valid or not."""
        known = self._known.get(inode)
        if known is not None:
            self._known.move_to_end(inode)
        return known

    def peek(self, inode: int) -> Cached | None:
        """The entry of an inode, valid or not, without changing the LRU order."""
        return self._known.get(inode)

    def trusted(self, inode: int) -> Cached | None:
        """The entry, if it is valid now."""
        known = self._known.get(inode)
        if known is None:
            return None
        self._known.move_to_end(inode)
        now_ns = self._clock.monotonic_ns()
        if self._by_lease:
            is_leased = known.lease == self.connection and not known.changing
            return known if is_leased and now_ns < self._lease_until_ns() else None
        return known if known.trusted_until_ns > now_ns else None

    def kernel_timeout_ms(self, now_ns: int) -> Callable[[Cached], int]:
        """Return a function that computes how long the kernel may cache an entry. The kernel counts
        from the arrival of the reply, which may take KERNEL_LEASE_MARGIN_MS."""
        if not self._by_lease:
            return lambda known: known.trust_ms(now_ns)
        left_ms = (self._lease_until_ns() - now_ns) // NS_PER_MS - KERNEL_LEASE_MARGIN_MS
        if left_ms <= 0:
            return lambda known: 0
        lease = self.connection
        return lambda known: left_ms if known.lease == lease and not known.changing else 0

    def is_leased(self, inode: int) -> bool:
        """Whether a lease guarantees that no other client has changed the cached inode."""
        known = self._known.get(inode)
        return (
            known is not None
            and known.lease == self.connection
            and self._clock.monotonic_ns() < self._lease_until_ns()
        )

    def trust_ms(self, inode: int) -> int:
        """The remaining time to live of the entry."""
        known = self._known.get(inode)
        return 0 if known is None else known.trust_ms(self._clock.monotonic_ns())

    def trusts_all(self, inodes: Iterable[int]) -> bool:
        """Whether the entries of all these inodes are valid now."""
        entries = map(self._known.get, inodes)
        now_ns = self._clock.monotonic_ns()
        if self._by_lease:
            connection = self.connection if now_ns < self._lease_until_ns() else None
            return all(
                known is not None and known.lease == connection and not known.changing
                for known in entries
            )
        return all(known is not None and known.trusted_until_ns > now_ns for known in entries)

    def distrust(self, inode: int) -> None:
        """Invalidate the entry."""
        known = self._known.get(inode)
        if known is not None:
            known.trusted_until_ns = 0
            known.lease = 0

    # --- leases

    def claimed(self, inode: int) -> bool:
        """Whether this client holds a write lease: no other client may cache or change the
        inode."""
        return self.held(inode) is not None

    def held(self, inode: int) -> Cached | None:
        """The entry, if this client holds a write lease on the inode."""
        known = self._known.get(inode)
        if known is None or not known.exclusive or known.lease != self.connection:
            return None
        return known if self._clock.monotonic_ns() < self._lease_until_ns() else None

    def claim_number(self, inode: int) -> int:
        """The number of the write lease on the inode, constant while the lease lasts; 0: none."""
        known = self.held(inode)
        return 0 if known is None else known.claim

    def owned(self, inode: int) -> bool:
        """Whether this client holds a write lease, assuming that the session has not expired."""
        known = self._known.get(inode)
        return known is not None and known.exclusive and known.lease == self.connection

    def claim(self, inode: int, scope: Scope | None = None, *, limited: bool = False) -> None:
        """Record a granted write lease. ``limited``: see ``Node``."""
        known = self._known.get(inode)
        if known is not None:
            if not self.owned(inode):
                self._claims += 1
                known.claim = self._claims
            known.exclusive = known.lease == self.connection
            known.limited = limited
            known.scope = scope or ROOT_SCOPE

    def recall(self, inode: int) -> None:
        """End the lease on an inode."""
        known = self._known.get(inode)
        if known is not None:
            known.lease = 0
            known.exclusive = False

    def downgrade(self, kept: Container[int]) -> None:
        """Downgrade all write leases to read leases, except those in ``kept``."""
        for inode, known in self._known.items():
            if known.exclusive and inode not in kept:
                known.exclusive = False

    def recall_all(self, kept: Iterable[int] = ()) -> None:
        """End all leases for a new connection, except the write leases in ``kept``."""
        self.connection += 1
        for inode in kept:
            known = self._known.get(inode)
            if known is not None and known.exclusive and known.lease == self.connection - 1:
                known.lease = self.connection

    def begin_change(self, inodes: Iterable[int]) -> Callable[[], None]:
        """Mark a change by this client as in flight: other clients may see it before the reply
        arrives. Call the returned function when the outcome is known."""
        changing = [known for inode in inodes if (known := self._known.get(inode)) is not None]
        for known in changing:
            known.changing += 1

        def ended() -> None:
            for known in changing:
                known.changing -= 1

        return ended

    def lose(self, inode: int) -> None:
        """Drop a deleted inode. A directory keeps its attributes, with a link count of 0: a process
        that reached it through a leased dentry may still request them."""
        known = self._known.pop(inode, None)
        if known is not None and self._by_lease and known.attributes.kind is Kind.DIRECTORY:
            self._known[inode] = Cached(msgspec.structs.replace(known.attributes, links=0))

    def forget(self, inode: int) -> None:
        self._known.pop(inode, None)
