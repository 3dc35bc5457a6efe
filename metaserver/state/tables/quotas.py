"""Quotas: the limits of users and groups, and the check of every change that adds usage. Does no
I/O.

For each owner, the usage and the budgets of all sessions together stay within the limit. A budget
is granted only from what is free, other changes must fit beside the budgets, and a limit changes
only while its volume has no budgets.

A *budget* is a part of a quota that is reserved for write-back. A session has one record with all
its budgets. The sums by owner are an index in memory, which is built from the records at its first
use.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from itertools import chain, islice, takewhile
from typing import NamedTuple

from ....fs.codec import pack, unpack_stored
from ....fs.errors import Code, TideError
from ....fs.messages.quotas import Owner, OwnerKind, Used, charged_owners
from ....fs.permissions import SUPERUSER
from ....fs.process.quantities import format_size
from ....fs.replicated_limits import QUOTAS_MAX
from .. import keys
from ..kv import KeyValue
from .usage_counting import OwnerUsage, owner_in
from .volumes import Volumes

Selection = tuple[int, ...]
"""A prefix of an Owner's fields, which selects all owners, those in a volume, or one."""


class _Index:
    """All budgets by session, and their sums by owner."""

    def __init__(self) -> None:
        self.by_session: dict[int, Mapping[Owner, Used]] = {}
        self.sums: dict[Owner, tuple[int, int, int]] = {}
        """Bytes, inodes, and the number of sessions."""

    def set(self, session: int, budgets: Mapping[Owner, Used]) -> None:
        self._add(self.by_session.pop(session, {}), -1)
        self._add(budgets, 1)
        if budgets:
            self.by_session[session] = budgets

    def _add(self, budgets: Mapping[Owner, Used], sign: int) -> None:
        for owner, amount in budgets.items():
            stored_bytes, inodes, sessions = self.sums.pop(owner, (0, 0, 0))
            if sessions + sign:
                stored_bytes += sign * amount.stored_bytes
                self.sums[owner] = stored_bytes, inodes + sign * amount.inodes, sessions + sign


class SessionBudgets:
    """The budgets of all sessions."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    @cached_property
    def _index(self) -> _Index:
        index = _Index()
        for key, packed in self._kv.scan(keys.BUDGET):
            budgets = {Owner(*owner): Used(*amount) for owner, amount in unpack_stored(packed)}
            index.set(keys.last_number(key), budgets)
        return index

    def of(self, session: int) -> Mapping[Owner, Used]:
        """The budgets of a session."""
        return self._index.by_session.get(session, {})

    def reserved(self, owner: Owner) -> Used | None:
        """The sum of the budgets for an owner; None: no session has one, not even of 0."""
        found = self._index.sums.get(owner)
        return None if found is None else Used(*found[:2])

    def sessions(self, selection: Selection = ()) -> list[int]:
        """The sessions that have a budget for one of these owners."""
        return [
            session
            for session, budgets in self._index.by_session.items()
            if any(owner[: len(selection)] == selection for owner in budgets)
        ]

    def put(self, session: int, budgets: Mapping[Owner, Used]) -> None:
        """Replace all budgets of a session."""
        if budgets == self.of(session):
            return
        self._index.set(session, budgets)
        key = keys.numbered(keys.BUDGET, session)
        if budgets:
            self._kv.put(key, pack(sorted(budgets.items())))
        else:
            self._kv.delete(key)

    def release(self, session: int) -> None:
        """Delete all budgets of a session."""
        self.put(session, {})

    def remove_volume(self, volume: int) -> None:
        """Delete all budgets in a volume."""
        for session in self.sessions((volume,)):
            budgets = self.of(session).items()
            self.put(session, {owner: left for owner, left in budgets if owner.volume != volume})


# --- quotas --------------------------------------------------------------------------------------

NOTHING = Used()


class ReservedError(TideError):
    """The outcome of a change depends on the budgets for some owners. This error is not stored in
    the reply cache: the leader recalls the budgets, and the client repeats the request."""

    def __init__(self, owners: Selection, detail: str) -> None:
        super().__init__(Code.OVER_QUOTA, detail)
        self.owners = owners


class QuotaError(TideError):
    """A change exceeds quotas. ``excess``: by how much, for each owner whose quota it exceeds.

    While sessions are silent, this error is not stored in the reply cache: the leader may free
    their space, and let the client repeat the request.
    """

    def __init__(self, excess: Mapping[Owner, Used], detail: str) -> None:
        super().__init__(Code.OVER_QUOTA, detail)
        self.excess = excess


class Credit(NamedTuple):
    """Usage that a change releases from a user and a group."""

    uid: int
    gid: int
    amount: Used


class Quotas:
    """All quotas. The limits are also in memory, from their first use on."""

    def __init__(self, kv: KeyValue, volumes: Volumes, usage: OwnerUsage) -> None:
        self.budgets = SessionBudgets(kv)
        self._kv = kv
        self._volumes = volumes
        self._usage = usage
        self._drawing = 0
        """The session whose batch is being applied."""
        self._ceilings: Mapping[Owner, Used] = {}
        """The usage up to which that session's budgets cover the batch."""

    # --- limits

    @cached_property
    def _limits(self) -> dict[int, dict[Owner, Used]]:
        found: dict[int, dict[Owner, Used]] = {}
        for key, packed in self._kv.scan(keys.QUOTA):
            owner = owner_in(key)
            found.setdefault(owner.volume, {})[owner] = Used(*unpack_stored(packed))
        return found

    @property
    def count(self) -> int:
        """How many users and groups have a quota, in all volumes."""
        return sum(map(len, self._limits.values()))

    def limits_in(self, volume: int) -> Mapping[Owner, Used]:
        """The own limits of the users and groups in a volume, and its default."""
        return self._limits.get(volume, {})

    def kinds_in(self, volume: int) -> list[int]:
        """The kinds of owners that may have a quota in a volume."""
        kinds: list[int] = [OwnerKind.USER, OwnerKind.GROUP] if volume in self._limits else []
        has_own = any(self.limit(Owner(volume, OwnerKind.VOLUME, 0)))
        return [*kinds, OwnerKind.VOLUME] if has_own else kinds

    def limit(self, owner: Owner) -> Used:
        """The limits that apply to an owner; 0: none."""
        if owner.kind == OwnerKind.VOLUME:
            volume = self._volumes.get(owner.volume)
            return Used(volume.bytes_max, volume.inodes_max)
        if not self.limits_in(owner.volume):
            return NOTHING
        own = self.own_limit(owner)
        default = self.default_for(owner)
        return Used(own.stored_bytes or default.stored_bytes, own.inodes or default.inodes)

    def own_limit(self, owner: Owner) -> Used:
        """The limits that were set for an owner."""
        if owner.kind == OwnerKind.VOLUME:
            return self.limit(owner)
        return self.limits_in(owner.volume).get(owner, NOTHING)

    def default_for(self, owner: Owner) -> Used:
        """The limits that apply to an owner who has none."""
        if owner.kind != OwnerKind.USER or owner.id == SUPERUSER:
            return NOTHING
        return self.own_limit(Owner(owner.volume, OwnerKind.DEFAULT, 0))

    def limited(self) -> Iterator[tuple[Owner, Used]]:
        """The users and groups that have a quota, and then the first QUOTAS_MAX users with files to
        whom only a default applies, with their limits."""
        owners = sorted(owner for limits in self._limits.values() for owner in limits)
        users = (
            user
            for default in owners
            if default.kind == OwnerKind.DEFAULT
            for user in takewhile(
                lambda owner: owner.kind == OwnerKind.USER, self._usage.owners(default.volume)
            )
            if user.id != SUPERUSER and user not in self.limits_in(user.volume)
        )
        for owner in chain(owners, islice(users, QUOTAS_MAX)):
            if owner.kind != OwnerKind.DEFAULT:
                yield owner, self.limit(owner)

    def used(self, owner: Owner) -> Used:
        """The usage of an owner, without the trash."""
        if owner.kind != OwnerKind.VOLUME:
            return self._usage.of(owner)
        volume = self._volumes.without_trash(self._volumes.get(owner.volume))
        return Used(volume.stored_bytes, volume.inodes)

    def set(self, owner: Owner, limit: Used) -> None:
        """Set the limits of a user or a group."""
        limits = self._limits.setdefault(owner.volume, {})
        key = keys.tripled(keys.QUOTA, *owner)
        if any(limit):
            limits[owner] = limit
            self._kv.put(key, pack(limit))
        else:
            limits.pop(owner, None)
            self._kv.delete(key)
        if not limits:
            del self._limits[owner.volume]

    def remove_volume(self, volume: int) -> None:
        """Delete the quotas of users and groups in a volume, and all budgets there."""
        for owner in list(self.limits_in(volume)):
            self.set(owner, NOTHING)
        self.budgets.remove_volume(volume)

    def name_of(self, owner: Owner, name: str = "") -> str:
        """Describe an owner for a message, by its id unless it has a ``name``."""
        volume = f"volume {self._volumes.get(owner.volume).name}"
        if owner.kind == OwnerKind.VOLUME:
            return volume
        return f"{OwnerKind(owner.kind).name.lower()} {name or owner.id} in {volume}"

    # --- checks

    def check(
        self,
        volume: int,
        uid: int,
        gid: int,
        *,
        inodes: int = 0,
        stored_bytes: int = 0,
        credit: Credit | None = None,
    ) -> None:
        """Check that the volume, the user and the group may use these additional amounts.

        A QuotaError, or a ReservedError if sessions have budgets for that owner. Raises NO_ENTRY
        for new inodes in a removed volume. A change that adds nothing is never refused, even if the
        usage exceeds a quota.
        """
        credited = () if credit is None else charged_owners(volume, credit.uid, credit.gid)
        needs = {}
        for owner in charged_owners(volume, uid, gid):
            needed = Used(stored_bytes, inodes)
            if credit is not None and owner in credited:
                needed = needed.minus(credit.amount)
            if max(needed) > 0:
                needs[owner] = needed
        try:
            for owner, needed in needs.items():
                self._check(owner, needed)
        except TideError as error:
            if error.code is not Code.OVER_QUOTA or isinstance(error, ReservedError):
                raise
            raise QuotaError(dict(self._excess(needs)), error.detail) from None

    def has_room(self, volume: int, uid: int, gid: int, stored_bytes: int) -> bool:
        """Whether these additional bytes would fit all quotas, if no budget were reserved."""
        needs = dict.fromkeys(charged_owners(volume, uid, gid), Used(stored_bytes, 0))
        return next(self._excess(needs), None) is None

    def _excess(self, needs: Mapping[Owner, Used]) -> Iterator[tuple[Owner, Used]]:
        for owner, needed in needs.items():
            used = self.used(owner)
            limit = self.limit(owner)
            in_bytes, in_inodes = _exceeded(used, needed, limit)
            over = used.plus(needed).minus(limit)
            if in_bytes or in_inodes:
                excess_bytes = over.stored_bytes if in_bytes else 0
                excess_inodes = over.inodes if in_inodes else 0
                yield owner, Used(excess_bytes, excess_inodes)

    def check_unreserved(self, volume: int) -> None:
        """Raise ReservedError while a session has a budget in the volume: no limit may change
        then."""
        if self.budgets.sessions((volume,)):
            name = self._volumes.get(volume).name
            raise ReservedError((volume,), f"mounts hold budgets in volume {name}")

    def _check(self, owner: Owner, needed: Used) -> None:
        reserved = self.budgets.reserved(owner)
        if reserved is None:
            self._check_limit(owner, needed)
            return
        used = self.used(owner)
        ceiling = self._ceilings.get(owner)
        if ceiling is not None and all(
            more <= 0 or now + more <= most
            for now, more, most in zip(used, needed, ceiling, strict=True)
        ):
            return
        others = reserved.minus(self.budgets.of(self._drawing).get(owner, NOTHING))
        # Even if the usage alone is too high: a holder may have deletions that it has not sent.
        if any(_exceeded(used.plus(others), needed, self.limit(owner))):
            detail = f"mounts hold budgets for the rest of the quota of {self.name_of(owner)}"
            raise ReservedError(owner, detail)

    def _check_limit(self, owner: Owner, needed: Used) -> None:
        if owner.kind == OwnerKind.VOLUME:
            self._volumes.check_space(
                owner.volume, inodes=needed.inodes, stored_bytes=needed.stored_bytes
            )
            return
        limit = self.limit(owner)
        if not any(limit):
            return
        used = self.used(owner)
        in_bytes, in_inodes = _exceeded(used, needed, limit)
        if in_bytes:
            raise TideError(
                Code.OVER_QUOTA,
                f"{format_size(needed.stored_bytes)} more for {self.name_of(owner)}, which has"
                f" {format_size(used.stored_bytes)} of {format_size(limit.stored_bytes)}",
            )
        if in_inodes:
            files = "one more file" if needed.inodes == 1 else f"{needed.inodes} more files"
            raise TideError(
                Code.OVER_QUOTA,
                f"{files} for {self.name_of(owner)}, which has {used.inodes} of {limit.inodes}",
            )

    @contextmanager
    def drawing_on(self, session: int) -> Iterator[None]:
        """Changes within this block may use the budgets of a session, which then shrink by the
        growth of the usage."""
        budgets = self.budgets.of(session)
        ceilings = {owner: self.used(owner).plus(left) for owner, left in budgets.items()}
        self._drawing = session
        self._ceilings = ceilings
        try:
            yield
        finally:
            self._drawing = 0
            self._ceilings = {}
        rest = {}
        for owner, before in budgets.items():
            unused = zip(before, ceilings[owner].minus(self.used(owner)), strict=True)
            rest[owner] = Used(*(max(0, min(amounts)) for amounts in unused))
        self.budgets.put(session, rest)


def _exceeded(used: Used, needed: Used, limit: Used) -> list[bool]:
    """For bytes and for inodes: whether the addition would exceed the limit."""
    amounts = zip(used, needed, limit, strict=True)
    return [more > 0 and 0 < most < now + more for now, more, most in amounts]
