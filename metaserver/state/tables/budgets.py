"""The budgets of sessions: the parts of quotas that are reserved for write-back. Pure.

A session has one record with all its budgets. The sums by owner are an index in memory, which is
built from the records at its first use.
"""

from collections.abc import Mapping
from functools import cached_property

from ....fs.codec import pack, unpack
from ....fs.messages.quotas import Owner, Used
from .. import keys
from ..kv import KeyValue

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
            budgets = {Owner(*owner): Used(*amount) for owner, amount in unpack(packed)}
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
