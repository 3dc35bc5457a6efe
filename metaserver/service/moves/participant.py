"""The leader of a move's source or target: votes, reports to the home, and follows its decision."""

import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial

import trio
from msgspec.structs import replace

from ....fs.errors import Code, TideError
from ....fs.limits import (
    MOVE_DRAIN_MS,
    MOVE_FREEZE_TIMEOUT_MS,
    MOVE_LINGER_MS,
    MOVE_POLL_MS,
    MOVE_QUIET_MS,
    MOVE_REPORT_TIMEOUT_MS,
)
from ....fs.log import WarningLimiter
from ....fs.messages import referrals
from ....fs.messages.referrals import Blocker, Blockers, Coordinator, OpenChecked, Phase, Use
from ....fs.messages.roles import FindWriters
from ....fs.messages.volumes import VolumeState
from ....fs.ports import Ports
from ....fs.rpc.backoff import Backoff
from ....fs.rpc.peer import Peer
from ...replication.driver import Driver
from ...sessions.coherence import Coherence, perform_own
from ...sessions.leases import NO_SESSION
from ...state import move_protocol as protocol
from ...state.entries import FollowMove, JoinMove
from ...state.tables.referrals import StateRecord
from ...state.volume_rules import SWITCHING, FrozenError, moved_error, volume_of
from .coordinator import MoveCoordinator
from .home_link import report_to
from .lost_moves import LostMoves
from .writers import WriterSearch

RETRY_MS = 100
BLOCKERS_NAMED = 100

log = logging.getLogger(__name__)


class MoveParticipant:
    """The moving volumes of one leader."""

    def __init__(
        self,
        ports: Ports,
        driver: Driver,
        coherence: Coherence,
        writers: WriterSearch,
        own: MoveCoordinator,
        lost: LostMoves,
    ) -> None:
        self.troubles: dict[int, str] = {}
        """The volumes whose states are being reported, each with the last error, if any."""
        self._ports = ports
        self._driver = driver
        self._tables = driver.state.tables
        self._states = driver.state.tables.volume_states
        self._coherence = coherence
        self._writers = writers
        self._own = own
        self._lost = lost
        self._draining: set[int] = set()
        """The volumes that are about to be frozen."""
        self._leaving: set[int] = set()
        """The frozen volumes whose path leads to the target already."""
        self._changed = trio.Event()
        self._once = WarningLimiter(log)

    def wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    @property
    def is_switching(self) -> bool:
        """Whether clients must check their opens."""
        moving = (self._states.of(root) is not VolumeState.ACTIVE for root in self.troubles)
        return bool(self._draining) or any(moving)

    async def check_open(self, request: referrals.CheckOpen, peer: Peer) -> OpenChecked:
        """Answer a ``CheckOpen``."""
        volume = volume_of(self._tables, request.inode)
        name = self._tables.volumes.get(volume).name if volume else ""
        if not request.writes:
            self._writers.note_open(volume, request.inode, peer)
        with trio.move_on_after(MOVE_POLL_MS / 1000):
            while True:
                state = self._states.of(volume)
                if state is VolumeState.MOVED or volume in self._leaving:
                    raise moved_error()
                is_closed = state is VolumeState.FROZEN or volume in self._draining
                may_open = not (request.writes and is_closed)
                if may_open or not request.waits:
                    return OpenChecked(may_open, self.is_switching)
                await self._changed.wait()
        raise FrozenError(name)

    async def find_writers(self, request: FindWriters) -> Blockers:
        """Answer a ``FindWriters``."""
        self._tables.volumes.require(request.root)
        found = await self._writers.blockers(request.root, leases_recalled=True)
        found = [blocker for blocker in found if blocker.use in (Use.WRITING, Use.LOCKED)]
        return Blockers(found[:BLOCKERS_NAMED], len(found))

    # --- voting ------------------------------------------------------------------------------

    async def freeze(self, request: referrals.FreezeVolume) -> Blockers:
        """Answer a ``FreezeVolume``."""
        root = request.root
        entry = JoinMove(root, VolumeState.FROZEN, request.coordinator, "", request.force)
        if not await self._must_join(entry):
            return Blockers([], 0)
        if root in self._draining:
            raise TideError(Code.BUSY, "the volume is being frozen")
        self._draining.add(root)
        try:
            with (
                self._writers.watching(root),
                trio.move_on_after(MOVE_FREEZE_TIMEOUT_MS / 1000) as timeout,
            ):
                found = await self._drain(entry, timeout, counts_all_uses=request.counts_all_uses)
                return Blockers(found[:BLOCKERS_NAMED], len(found))
            raise TideError(Code.IN_USE, "a mount cannot send its changes: see `tidefs clients`")
        finally:
            self._draining.discard(root)
            self.wake()

    async def _drain(
        self, entry: JoinMove, timeout: trio.CancelScope, *, counts_all_uses: bool
    ) -> list[Blocker]:
        """Freeze the volume as soon as it has no blockers. Return those that remain."""
        end_s = trio.current_time() + MOVE_DRAIN_MS / 1000
        search = partial(self._writers.blockers, entry.root, counts_all_uses=counts_all_uses)
        if counts_all_uses:
            await search(leases_recalled=False)  # from now on, the clients announce their opens
            await trio.sleep_until(min(end_s, trio.current_time() + MOVE_QUIET_MS / 1000))
        while True:
            is_last = trio.current_time() >= end_s
            if is_last or not await search(leases_recalled=False):
                recalled = partial(search, leases_recalled=True)
                force = is_last and entry.force
                found = await self._try_freeze(entry, timeout, recalled, force=force)
                if found is None or (found and is_last):
                    return found or []
            await trio.sleep(RETRY_MS / 1000)

    async def _try_freeze(
        self,
        entry: JoinMove,
        timeout: trio.CancelScope,
        blockers: Callable[[], Awaitable[list[Blocker]]],
        *,
        force: bool,
    ) -> list[Blocker] | None:
        """Recall the write leases, and log the vote unless there are blockers. None: logged."""
        with self._coherence.changing(NO_SESSION, entry) as pending:
            await self._coherence.wait_free(pending)
            found = await blockers()
            if found and not force:
                return found
            await self._coherence.wait_free(pending)
            timeout.deadline = math.inf  # the entry must not be applied after the barrier
            await trio.lowlevel.checkpoint_if_cancelled()
            try:
                await self._driver.perform(entry)
            except TideError as error:
                if error.code is not Code.WOULD_BLOCK:
                    raise
                return []  # a lock was granted meanwhile
        return None

    async def prepare(self, request: referrals.PrepareVolume) -> None:
        """Answer a ``PrepareVolume``."""
        entry = JoinMove(
            request.root, VolumeState.PREPARED, request.coordinator, request.name, True
        )
        if await self._must_join(entry):
            await perform_own(self._driver, self._coherence, entry)

    async def _must_join(self, entry: JoinMove) -> bool:
        """False for a repeated request. No vote is cast whose outcome could not be learned."""
        record = self._states.get(entry.root)
        if record is not None and record.coordinator == entry.coordinator:
            return False
        self._driver.state.precheck(replace(entry, force=True))
        end_s = trio.current_time() + MOVE_REPORT_TIMEOUT_MS / 1000
        while True:
            try:
                phase = await self._report(entry.root, entry.coordinator, None)
            except TideError as error:
                if trio.current_time() >= end_s:
                    detail = f"its leader cannot reach the home cluster: {error.detail}"
                    raise TideError(Code.IN_USE, detail) from None
                await trio.sleep(RETRY_MS / 1000)
                continue
            if phase is Phase.ABORTED:
                raise TideError(Code.INVALID, "the home cluster has aborted the move")
            return phase is Phase.OPEN

    # --- following the decision --------------------------------------------------------------

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                for record in self._states.all():
                    if record.coordinator is not None and record.root not in self.troubles:
                        self.troubles[record.root] = ""
                        nursery.start_soon(self._follow, record.root)
                await self._changed.wait()

    async def _follow(self, root: int) -> None:
        backoff = Backoff(self._ports.randomness)
        while (record := self._states.get(root)) and (coordinator := record.coordinator):
            try:
                await self._step(record, coordinator)
                self.troubles[root] = ""
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                self.troubles[root] = str(error)
                self._once.warn(record.name, "the move of %s waits: %s", record.name, error)
                await trio.sleep(backoff.next_ms(RETRY_MS) / 1000)
        del self.troubles[root]

    async def _step(self, record: StateRecord, coordinator: Coordinator) -> None:
        root = record.root
        state = record.state
        if not protocol.may_report(state, has_leases=True):
            await self._coherence.recall_volume(root)
        if state not in SWITCHING:
            await self._lost.announce()  # before the source's report lets the target accept writes
        phase = await self._report(root, coordinator, state)
        standing = protocol.after_answer(state, phase)
        if standing == (state, True):
            return
        try:
            if state is VolumeState.FROZEN and standing.state is VolumeState.MOVED:
                self._leaving.add(root)
                self.wake()
                await trio.sleep(MOVE_LINGER_MS / 1000)
            entry = FollowMove(root, coordinator.id, state, phase)
            await perform_own(self._driver, self._coherence, entry)
        finally:
            self._leaving.discard(root)
        log.info("volume %s is %s: its move is %s", record.name, standing.state.name, phase.name)

    async def _report(self, root: int, home: Coordinator, state: VolumeState | None) -> Phase:
        request = referrals.ReportMove(home.id, self._tables.totals.cluster, root, state)
        if home.contact.cluster == request.cluster:
            return (await self._own.report(request)).phase
        return (await report_to(self._ports, home, request)).phase
