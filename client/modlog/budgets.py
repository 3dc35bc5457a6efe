"""Tracks the budgets of this mount: how much quota its write-back may use. Does no I/O.

The metaservers reduce a budget by the growth in usage when they apply a batch. The client subtracts
each increase when the change is made, and adds nothing for a decrease. So it never relies on more
than is reserved. See `fs/messages/quotas.py`.
"""

from collections.abc import Mapping

from ...fs.attributes import Attributes
from ...fs.messages.leases import Scope
from ...fs.messages.quotas import Owner, ReserveBudgets, Used, charged_owners
from ...fs.ports.clock import Clock
from ...fs.replicated_limits import BUDGETS_MAX

Charges = dict[Owner, Used]
"""The increase for each owner whose usage a change affects. A decrease counts as an increase of 0:
it also needs a budget, so that the leader knows which session to recall before it refuses another
writer."""

RETRY_NS = 10**9
"""The pause after an unsuccessful request."""
IDLE_MS = 10_000
"""Budgets that are unused for this long are returned."""


def charges_of(scope: Scope, before: Attributes | None, after: Attributes | None) -> Charges:
    """The charges for a change of one inode. None stands for an inode that does not exist."""
    net: dict[Owner, Used] = {}
    for attributes, sign in ((before, -1), (after, 1)):
        if attributes is not None:
            for owner in charged_owners(scope.volume, attributes.uid, attributes.gid):
                if owner.kind in scope.quotas:
                    stored_bytes, inodes = net.get(owner, (0, 0))
                    net[owner] = Used(stored_bytes + sign * attributes.stored_bytes, inodes + sign)
    return {
        owner: Used(max(0, amount.stored_bytes), max(0, amount.inodes))
        for owner, amount in net.items()
        if any(amount)
    }


class _Budget:
    """The budget for one owner."""

    __slots__ = ("granted", "granted_ns", "left")

    def __init__(self, granted: Used, spent: Used, now_ns: int) -> None:
        self.granted = granted
        self.granted_ns = now_ns
        self.left = Used(*(max(0, left) for left in granted.minus(spent)))


class Budgets:
    """All budgets of the current session. At most one request for more is in flight."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._granted: dict[Owner, _Budget] = {}
        self._wanted: dict[Owner, None] = {}
        self._requested: dict[Owner, Used] = {}
        """The owners of the request in flight, and what was left of their budgets at its start."""
        self._paused: dict[Owner, int] = {}
        """The owners whose budgets were not granted, and when they may be requested again."""

    @property
    def is_any(self) -> bool:
        """Whether this mount has a budget."""
        return bool(self._granted)

    @property
    def is_wanted(self) -> bool:
        """Whether a request for more is due."""
        return bool(self._wanted)

    def cover(self, charges: Mapping[Owner, Used]) -> bool:
        """Whether the budgets cover the charges. Insufficient budgets are marked for renewal."""
        covered = True
        for owner, amount in charges.items():
            budget = self._granted.get(owner)
            if budget is None or min(budget.left.minus(amount)) < 0:
                covered = False
                if budget is None or self._clock.monotonic_ns() >= budget.granted_ns + RETRY_NS:
                    self._want(owner)
        return covered

    def spend(self, charges: Mapping[Owner, Used]) -> None:
        """Deduct covered charges. A budget is renewed when half of it is used."""
        for owner, amount in charges.items():
            budget = self._granted[owner]
            budget.left = budget.left.minus(amount)
            if any(2 * left < all_ for left, all_ in zip(budget.left, budget.granted, strict=True)):
                self._want(owner)

    def _want(self, owner: Owner) -> None:
        is_due = self._clock.monotonic_ns() >= self._paused.get(owner, 0)
        if is_due and owner not in self._requested and len(self._wanted) < BUDGETS_MAX:
            self._wanted[owner] = None

    def request(self, *, anew: bool = False) -> ReserveBudgets:
        """The request for the wanted budgets; with ``anew`` they replace all others. All changes
        made so far must reach the servers before the request."""
        owners = list(self._wanted)
        if anew or len({*self._granted, *owners}) > BUDGETS_MAX:
            self._granted.clear()
        self._wanted.clear()
        self._requested = {
            owner: self._granted[owner].left if owner in self._granted else Used()
            for owner in owners
        }
        return ReserveBudgets(owners, anew=not self._granted)

    def answered(self, granted: Mapping[Owner, Used]) -> None:
        """Record the outcome of the request; empty if it failed. The amounts may not reflect the
        changes that were made since the request."""
        now_ns = self._clock.monotonic_ns()
        self._paused = {owner: end_ns for owner, end_ns in self._paused.items() if end_ns > now_ns}
        for owner, before in self._requested.items():
            if owner in granted:
                spent = (
                    before.minus(self._granted[owner].left) if owner in self._granted else Used()
                )
                self._granted[owner] = _Budget(granted[owner], spent, now_ns)
            else:
                self._paused[owner] = now_ns + RETRY_NS
        self._requested = {}

    def void(self) -> None:
        """Drop all budgets, including those that the request in flight will be granted."""
        self._granted.clear()
        self._wanted.clear()
        self._requested = {}
