"""Cache coherence: a change waits until no other session relies on what it changes.

Before a change is proposed its write set is marked, so that no promise is made on it. Then the
promises of other sessions on it are recalled, and the change waits for the answers. Names may lead
elsewhere by then, so the write set is computed again, until there is nothing left to recall. (Gray
and Cheriton 1989, section 2, for leases.)

The write set of a change that resolves names depends on what they lead to when it is *applied*, and
the state shows what they lead to now. So it waits for changes in the log that affect these names.

There is no deadlock. A session that answers a recall waits for nothing here but the commit of what
it holds exclusively. A change waits for recalls, and for changes that are in the log, which wait
for nothing. A read waits for recalls only. A claim waits for all of these, and for earlier claims.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import islice
from typing import Any, TypeAlias

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import CLAIM_TIMEOUT_MS
from ...fs.messages.base import Request
from ...fs.messages.locks import LockKind
from ...fs.messages.meta import Change, ReadDirectory, Rename, Unlink
from ...fs.messages.quotas import SetQuota
from ...fs.messages.snapshots import CreateSnapshot, RemoveSnapshot
from ...fs.messages.volumes import CreateVolume, MountVolume, RemoveVolume, SetVolume
from ..state.machine import State
from ..state.read_requests import Answer
from .counted_marks import NO_SESSION, CountedMarks
from .grace_period import GracePeriod
from .leases import Leases
from .read_write_sets import (
    Inodes,
    Names,
    changed_names,
    read_set,
    reply_set,
    resolves_names,
    snapshot_inodes,
    write_set,
)
from .recalls import Recalls

RECALLED_AHEAD = 256
"""So many inodes are recalled before their names are removed."""

Answered: TypeAlias = Answer | Awaitable[Answer]
Answering: TypeAlias = Callable[[], Answered]


_OF_SCOPES = (SetVolume, SetQuota, RemoveVolume)
"""Changes of what the reply to a claim says about a volume."""
_OF_ALL = (*_OF_SCOPES, CreateSnapshot)
_OF_VOLUMES = (*_OF_ALL, CreateVolume, MountVolume)


class _HeldExclusivelyError(Exception):
    """Another session holds one of these exclusively."""

    def __init__(self, inodes: Inodes) -> None:
        super().__init__(inodes)
        self.inodes = inodes


class _MayBeOutdatedError(Exception):
    """A session that is missing after the failover may hold changes that the answer needs."""


class PendingChange:
    """A change from the request until its outcome is known."""

    __slots__ = ("change", "inodes", "names", "session")

    def __init__(self, session: int, change: Change[Any], inodes: Inodes) -> None:
        self.session = session
        self.change = change
        self.inodes = inodes
        """Its write set, as far as it is known."""
        self.names: Names = ()
        """The names that it affects, once it is in the log."""


class Coherence:
    """Decides under one leader which requests may proceed, and which must wait for recalls."""

    def __init__(
        self, state: State, leases: Leases, grace_period: GracePeriod, recalls: Recalls
    ) -> None:
        self._state = state
        self._leases = leases
        self._grace_period = grace_period
        self._recalls = recalls
        self._changing_names = CountedMarks[tuple[int, bytes]]()
        """Names that are affected by changes in the log which are not applied yet."""
        self._reading = CountedMarks[int]()
        """Inodes of reads that wait until no session holds them exclusively."""
        self._claims: dict[int, list[object]] = {}
        """Claims by inode, in the order in which they came."""
        self._reclaimed = trio.Event()
        self._finished: trio.Event | None = None
        """The end of a change, a read or a claim; only while somebody waits for it."""
        self._barriers = 0
        """While there are any, nobody gets an exclusive promise."""
        self._scope_changes = 0
        """Pending changes of scopes. Each is also a barrier."""
        self._recalled_in = (NO_SESSION, 0)
        """The session and the directory of the last removal of a name that had to wait."""

    def session_reclaimed(self) -> None:
        """A session that was missing after the failover may have resumed or ended."""
        if self._grace_period.lease_holders < 2 or self._grace_period.log_owners < 2:
            self._reclaimed.set()
            self._reclaimed = trio.Event()

    @asynccontextmanager
    async def no_new_claims(self) -> AsyncIterator[None]:
        """Meanwhile nobody gets an exclusive promise, except for what a client has created under
        one that it had. Those that are not in use have mostly become shared ones."""
        self._barriers += 1
        try:
            await self._recalls.downgrade()
            yield
        finally:
            self._barriers -= 1
            self._one_finished()

    # --- changes -----------------------------------------------------------------------------

    @property
    def changes_quotas(self) -> bool:
        """Whether a change is pending that may set a quota or remove a volume."""
        return self._scope_changes > 0

    def begin(self, session: int, change: Change[Any]) -> PendingChange:
        """Mark a change as pending, until ``end``. It may be proposed once it ``is_free``."""
        inodes = self._write_set(change)
        self._leases.changing.add(session, inodes)
        if isinstance(change, _OF_SCOPES):
            self._scope_changes += 1
            self._barriers += 1
        return PendingChange(session, change, inodes)

    def can_judge(self, session: int, change: Change[Any]) -> bool:
        """Whether the state has all that decides the outcome of the change. If not, another session
        may have changed that and not sent it yet. Then the change is not free either, and is judged
        when the other session has answered the recall."""
        if self.is_state_current:
            return True
        inodes = (*self._write_set(change), *read_set(self._state, change))
        return not (
            self._concerns_missing(session, change, inodes)
            or self._leases.is_exclusive_elsewhere(session, inodes)
        )

    def is_free(self, pending: PendingChange) -> bool:
        """Whether no other session is known to rely on what the change affects."""
        session, leases = pending.session, self._leases
        return not (
            self._concerns_missing(session, pending.change, pending.inodes)
            or (self._changing_names and self._resolves_changing_names(pending.change))
            or leases.conflicts(session, pending.inodes)
            or (leases.has_exclusive and self._reads_exclusive(session, pending.change))
        )

    async def wait_free(self, pending: PendingChange) -> None:
        """Recall what is in the way of a change, until it is free. Propose it at once then."""
        while True:
            self._extend_write_set(pending)
            if self.is_free(pending):
                return
            if self._concerns_missing(pending.session, pending.change, pending.inodes):
                await self._reclaimed.wait()
            elif self._resolves_changing_names(pending.change):
                await self._wait_next_finished()
            else:
                await self._recall_for(pending)

    def _concerns_missing(self, session: int, change: Change[Any], written: Inodes) -> bool:
        """Whether a session that is missing after the failover may rely on what the change affects,
        or may have changed what decides its outcome."""
        grace_period = self._grace_period
        if not (
            grace_period.others_may_have_leases(session)
            or grace_period.others_may_have_changes(session)
        ):
            return False
        if isinstance(change, _OF_VOLUMES):
            return True  # who makes changes on its own must know quota and mode
        inodes = self._state.tables.inodes
        there = [
            inode
            for inode in (*written, *read_set(self._state, change))
            if inodes.get(inode) is not None
        ]
        return grace_period.may_know(session, there)

    def proposed(self, pending: PendingChange) -> None:
        """The change is in the log, or will be before all that is proposed later."""
        pending.names = changed_names(pending.change)
        self._changing_names.add(NO_SESSION, pending.names)

    def end(self, pending: PendingChange) -> None:
        """The outcome of the change is known."""
        self._leases.changing.remove(pending.session, pending.inodes)
        self._changing_names.remove(NO_SESSION, pending.names)
        if isinstance(pending.change, _OF_SCOPES):
            self._scope_changes -= 1
            self._barriers -= 1
        self._one_finished()

    def detach(self, pending: PendingChange) -> None:
        """Its session continues on another connection, and may never hear of the outcome. For the
        promises that it is given there, the change is one of another session."""
        self._leases.changing.remove(pending.session, pending.inodes)
        pending.session = NO_SESSION
        self._leases.changing.add(NO_SESSION, pending.inodes)

    def _one_finished(self) -> None:
        if self._finished is not None:
            self._finished.set()
            self._finished = None

    async def _wait_next_finished(self) -> None:
        if self._finished is None:
            self._finished = trio.Event()
        await self._finished.wait()

    def _resolves_changing_names(self, change: Change[Any]) -> bool:
        return resolves_names(change) and any(
            name in self._changing_names for name in changed_names(change)
        )

    def _reads_exclusive(self, session: int, request: Request[Any]) -> bool:
        return self._leases.is_exclusive_elsewhere(session, read_set(self._state, request))

    async def _recall_for(self, pending: PendingChange) -> None:
        session, written, leases = pending.session, pending.inodes, self._leases
        read = read_set(self._state, pending.change)
        self._recalls.send(leases.recall(session, (*written, *self._removed_next(pending))))
        self._recalls.send(leases.recall_exclusive(session, read))
        recalls = leases.pending(session, written) + leases.pending_exclusive(session, read)
        await self._recalls.wait_complete(recalls)

    def _removed_next(self, pending: PendingChange) -> list[int]:
        """The inodes behind a name that is removed or moved, in the order of a listing, if it is
        not the first one that its session removes there. Who empties a directory that others have
        listed would wait for them once for each name. What others hold exclusively stays: it may
        take them long to commit their changes."""
        change, before = pending.change, self._recalled_in
        if not isinstance(change, Unlink | Rename):
            return []
        self._recalled_in = pending.session, change.parent
        directory = self._state.tables.inodes.get(change.parent)
        if before != self._recalled_in or directory is None:
            return []
        names = self._state.tables.names
        found = names.find(directory, change.name)
        listed = () if found is None else names.listing(change.parent, found.cookie)
        found_next = [entry.inode for entry in islice(listed, RECALLED_AHEAD)]
        elsewhere = self._leases.is_exclusive_elsewhere
        return [inode for inode in found_next if not elsewhere(pending.session, (inode,))]

    def _write_set(self, change: Change[Any]) -> Inodes:
        """For a new quota, the removal of a volume or a snapshot, all exclusive inodes as well:
        their holders make changes in advance, which must be applied first."""
        found = write_set(self._state, change)
        if isinstance(change, RemoveSnapshot):
            return (*found, *self._leases.held_among(snapshot_inodes(self._state, change)))
        return (*found, *self._leases.exclusive) if isinstance(change, _OF_ALL) else found

    def _extend_write_set(self, pending: PendingChange) -> None:
        found, known = self._write_set(pending.change), set(pending.inodes)
        more = tuple(inode for inode in found if inode not in known)
        self._leases.changing.add(pending.session, more)
        pending.inodes += more

    def claim_created(self, session: int, inodes: Sequence[int]) -> None:
        """Promise a session exclusively what its change is about to create, before anybody can find
        it. Also a session that has lost its connection: nobody else may be promised what it will
        name when it resumes, perhaps with another leader.

        A repeated batch has created it before: others may know it by now, and change it.
        """
        if self._recalls.wants_leases(session):
            self._recalls.make_space(len(inodes))
            for inode in inodes:
                if self._state.tables.inodes.get(inode) is None:
                    self._leases.reclaim(session, inode)

    # --- reads -------------------------------------------------------------------------------

    @property
    def is_state_current(self) -> bool:
        """Whether no session can hold changes that are not in the state."""
        return not (self._leases.has_exclusive or self._grace_period.log_owners)

    def read(self, session: int, request: Request[Any], answer: Answering) -> Answered:
        """The answer to a read of ``session`` (0: of none).

        What another session holds exclusively is recalled first, for it may hold changes of it. A
        session that may have done so under an earlier leader is waited for, unless this session
        holds all of it exclusively itself.
        """
        is_settled = not self._grace_period.others_may_have_changes(session)
        if is_settled and not self._leases.has_exclusive:
            return answer()
        try:
            return self._read_now(session, request, answer)
        except _HeldExclusivelyError as error:
            if isinstance(request, ReadDirectory) and request.unhindered:
                raise TideError(Code.WOULD_BLOCK, f"others change {error.inodes}") from None
            return self._read_after_recall(session, request, answer, error)
        except _MayBeOutdatedError:
            return self._read_after_reclaim(session, request, answer)

    async def _read_after_reclaim(
        self, session: int, request: Request[Any], answer: Answering
    ) -> Answer:
        while self._grace_period.others_may_have_changes(session):
            await self._reclaimed.wait()
        found = self.read(session, request, answer)
        return found if isinstance(found, Answer) else await found

    def _read_now(self, session: int, request: Request[Any], answer: Answering) -> Answered:
        """The answer. _HeldExclusivelyError names what must be recalled before.
        _MayBeOutdatedError: a missing session must come back, or end, before."""
        inodes = read_set(self._state, request)
        is_settled = not self._grace_period.others_may_have_changes(session)
        if not is_settled and (not inodes or self._grace_period.may_know(session, inodes)):
            raise _MayBeOutdatedError
        self._check_shared(session, inodes)
        found = answer()
        if isinstance(found, Answer):
            told = reply_set(found.message)
            if not is_settled and self._grace_period.may_know(session, told):
                raise _MayBeOutdatedError
            self._check_shared(session, told)
        return found

    def _check_shared(self, session: int, inodes: Inodes) -> None:
        if self._leases.is_exclusive_elsewhere(session, inodes):
            raise _HeldExclusivelyError(inodes)

    async def _read_after_recall(
        self,
        session: int,
        request: Request[Any],
        answer: Answering,
        error: _HeldExclusivelyError,
    ) -> Answer:
        while True:
            inodes = error.inodes
            self._reading.add(session, inodes)
            try:
                self._recalls.send(self._leases.recall_exclusive(session, inodes))
                await self._recalls.wait_complete(self._leases.pending_exclusive(session, inodes))
                found = self._read_now(session, request, answer)
            except _HeldExclusivelyError as again:
                error = again
            except _MayBeOutdatedError:
                return await self._read_after_reclaim(session, request, answer)
            else:
                return found if isinstance(found, Answer) else await found
            finally:
                self._reading.remove(session, inodes)
                self._one_finished()

    # --- claims ------------------------------------------------------------------------------

    async def claim(self, session: int, inode: int, is_connected: Callable[[], bool]) -> bool:
        """Make an exclusive promise. False when that takes too long, when there is no room for it,
        or when the session has left the connection. First come, first served."""
        mine, turn = (inode,), object()
        queue = self._claims.setdefault(inode, [])
        queue.append(turn)
        self._leases.claiming.add(session, mine)
        try:
            with trio.move_on_after(CLAIM_TIMEOUT_MS / 1000):
                while queue[0] is not turn:
                    await self._wait_next_finished()
                await self._wait_unused(session, inode)
                if is_connected() and self._recalls.make_space(1):
                    self._leases.claim(session, inode)
                    return True
        finally:
            self._leases.claiming.remove(session, mine)
            queue.remove(turn)
            if not queue:
                del self._claims[inode]
            self._one_finished()
        return False

    def claim_free(self, session: int, inodes: Sequence[int], *, scoped: bool = False) -> list[int]:
        """Promise exclusively those of the inodes that no other session uses and that the session
        can change in advance; which these are. ``scoped``: see ``Claim``."""
        if self._barriers or not self._recalls.make_space(len(inodes)):
            return []
        found = [inode for inode in inodes if self._is_free_to_claim(session, inode, scoped)]
        for inode in found:
            self._leases.claim(session, inode)
        return found

    def _is_free_to_claim(self, session: int, inode: int, scoped: bool) -> bool:
        leases = self._leases
        return self._state.tables.inodes.get(inode) is not None and not (
            self._may_be_held_by_missing(session, inode)
            or leases.conflicts(session, (inode,))
            or leases.changing.by_others(session, inode)
            or leases.claiming.by_others(session, inode)
            or self._reading.by_others(session, inode)
            or self._state.is_limited(inode, scoped=scoped)
            or self._is_appended_by_others(session, inode)
        )

    def _may_be_held_by_missing(self, session: int, inode: int) -> bool:
        grace_period = self._grace_period
        return grace_period.others_may_have_leases(session) and grace_period.may_know(
            session, (inode,)
        )

    def _is_appended_by_others(self, session: int, inode: int) -> bool:
        """Whether another session has the turn to append. It continues at the end that it knows, so
        nobody may truncate the file without a turn."""
        locks = self._state.tables.locks
        return locks.count_held(inode, LockKind.APPEND) > 0 and any(
            lock.session != session for lock in locks.held(inode, LockKind.APPEND)
        )

    async def _wait_unused(self, session: int, inode: int) -> None:
        """Return when no other session is promised the inode, changes it, or waits to read it. So a
        session that claims it again and again does not keep all others waiting."""
        mine, leases = (inode,), self._leases
        while True:
            if self._may_be_held_by_missing(session, inode):
                await self._reclaimed.wait()
            elif leases.conflicts(session, mine):
                self._recalls.send(leases.recall(session, mine))
                await self._recalls.wait_complete(leases.pending(session, mine))
            elif (
                self._barriers
                or leases.changing.by_others(session, inode)
                or self._reading.by_others(session, inode)
            ):
                await self._wait_next_finished()
            else:
                return
