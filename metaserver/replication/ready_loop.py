"""The loop around consensus: messages and proposals in, then persist, send, apply, answer.

One task runs it, and does the five duties of ``raft/contract.py``. All that waits when a turn
begins goes into the log together and shares its sync (group commit); what arrives meanwhile shares
the next one. Nothing is applied or answered before the sync has returned. Only the application may
lag behind its Ready: it is done in slices, so that a member with much to apply still hears
messages.
"""

import logging
from collections.abc import Callable, Sequence

import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.log import Once
from ...fs.ports.clock import Clock, elapsed_ns
from ...fs.rpc.wakeups import Doorbell
from ..raft.contract import Core, Envelope, HardState, Ready, Record, Role
from ..state.effects import Effect
from ..state.machine import State
from ..state.versions import TIMEOUT_IN_HEARTBEATS, WALL_TIMES
from ..storage.checkpoint import Checkpoint
from ..storage.hard_state import PATH, HardStateFile
from ..storage.recovery import Recovered, restart_log
from ..storage.store import Store
from .apply import Applier
from .conditions import Conditions
from .core_timer import CoreTimer
from .group_clock import GroupClock
from .log_tail import AppendSender, LogTail, Send
from .proposals import Proposal, Proposals
from .read_index import ReadIndex, ReadRound

RETRY_LEASE_MS = 1_000

log = logging.getLogger(__name__)


class ReadyLoop:
    """Runs one core over one log and one state. ``Driver`` says what others want of it."""

    _tasks: trio.Nursery
    """That of ``run``."""
    _appends: AppendSender
    """Sends while ``run`` lasts."""

    def __init__(
        self,
        core: Core,
        recovered: Recovered,
        hard_state: HardStateFile,
        clock: Clock,
        group_clock: GroupClock,
    ) -> None:
        """Takes over what was ``recovered``, and the file; ``close`` gives them back."""
        self._core = core
        self._log = recovered.oplog
        self._checkpoints = recovered.checkpoints
        self._hard_state = hard_state
        self._clock = clock
        self._group_clock = group_clock
        self._tail = LogTail()
        self._proposals = Proposals(group_clock)
        self.applier = Applier(
            recovered.store,
            recovered.state,
            self._log,
            self._tail,
            clock,
            answer=self._proposals.answer,
            follow=self._follow_effects,
        )
        self._read_index = ReadIndex()
        self._inbox: list[Envelope] = []
        self._calls: list[Callable[[int], None]] = []
        self._snapshots: list[tuple[Checkpoint, Store, trio.Event]] = []
        self._wake = Doorbell()
        self.conditions = Conditions()
        self._timer = CoreTimer(core, clock, self.conditions, self.wake)
        self.leading_term = 0
        """The term that this member leads; 0: none."""
        self.follow: Callable[[Sequence[Effect]], None] = ignore_effects
        """See ``Driver.effects_to``."""
        self._log_needed_from = 0
        self._preparing_log = False
        self._once = Once(log)

    # --- what a turn takes up ----------------------------------------------------------------

    def wake(self) -> None:
        """There is something to do."""
        self._wake.ring()

    def deliver(self, envelope: Envelope) -> None:
        """A message from another member has come in."""
        self._inbox.append(envelope)
        self._wake.ring()

    def propose(self, proposal: Proposal) -> None:
        """Put a change into the log."""
        self._proposals.waiting.append(proposal)
        self._wake.ring()

    def call(self, call: Callable[[int], None]) -> None:
        """Have ``call`` done between two Readies; it gets the time, and must not raise."""
        self._calls.append(call)
        self._wake.ring()

    def join_read(self) -> ReadRound:
        """Ask consensus, together with all other reads of this turn, what a read must see."""
        self._wake.ring()
        return self._read_index.join()

    async def install(self, checkpoint: Checkpoint, store: Store) -> None:
        """Let a checkpoint, opened as ``store``, take the place of state and log."""
        installed = trio.Event()
        self._snapshots.append((checkpoint, store, installed))
        self._wake.ring()
        await installed.wait()

    def drop_log_before(self, index: int) -> None:
        """Records before ``index`` are in a checkpoint, and may go."""
        self._log_needed_from = index
        self._wake.ring()

    def leads(self) -> bool:
        """Whether this member is the leader, as far as it knows."""
        return self._core.role is Role.LEADER

    def not_leader(self) -> TideError:
        """Why a change is refused by a member that does not lead."""
        if self._core.leader and not self.leads():
            name = server_name(ServerId(self._core.leader))
            return TideError(Code.NOT_LEADER, f"metaserver {name} leads")
        return TideError(Code.NOT_LEADER, "it is not known which metaserver leads")

    # --- the loop ----------------------------------------------------------------------------

    async def run(self, send: Send) -> None:
        """Work for ever. A failing disk (other than a full one) ends it with that TideError."""
        async with trio.open_nursery() as self._tasks:
            self._appends = AppendSender(
                self._log, self._tail, lambda term: self.leading_term == term, send, self._tasks
            )
            self._tasks.start_soon(self.applier.keep_committing)
            self._tasks.start_soon(self._timer.run)
            self._wake.ring()
            while True:
                await self._wake.wait()
                await self._turn()

    async def _turn(self) -> None:
        """Until there is nothing to do."""
        while True:
            self._hear(elapsed_ns(self._clock))
            if self._snapshots:
                await self._install(*self._snapshots.pop(0))
            ready = self._core.ready()
            self._note_leading()
            if ready is not None:
                await self._perform_duties(ready)
            elif self.applier.is_behind:
                await self._apply()
            else:
                break
            self.conditions.check()
        if self._log.wants_preparation and not self._preparing_log:
            self._preparing_log = True
            self._tasks.start_soon(self._prepare_log)
        if self._log_needed_from:
            await self._shorten_log()
        self.conditions.check()
        self._timer.arm()

    def _hear(self, now_ns: int) -> None:
        """Take up all that came in since the last turn. Messages come before the time, so that a
        member that was paused does not stand for election before it has read its messages."""
        core = self._core
        if self._inbox:
            inbox, self._inbox = self._inbox, []
            for envelope in inbox:
                self._step(envelope, now_ns)
        deadline_ns = core.deadline_ns
        if deadline_ns is not None and deadline_ns <= now_ns:
            core.tick(now_ns)
        if self._calls:
            calls, self._calls = self._calls, []
            for call in calls:
                call(now_ns)
        self._read_index.ask(core, now_ns)
        if self._proposals.waiting:
            self._propose_waiting(now_ns)

    def _step(self, envelope: Envelope, now_ns: int) -> None:
        try:
            self._core.step(envelope, now_ns)
        except TideError as error:
            sender, what = server_name(ServerId(envelope.sender)), type(envelope.message).__name__
            self._once.warn(
                f"{sender} {what} {error.code}", "%s of %s is refused: %s", what, sender, error
            )
        else:
            self._group_clock.hear(envelope, now_ns)

    def _propose_waiting(self, now_ns: int) -> None:
        """Move waiting proposals into the core, as many as fit in one batch."""
        core, proposals = self._core, self._proposals
        if self.leads():
            self._group_clock.compare(core.configuration, core.leader)
        totals = self.applier.state.totals
        bodies = proposals.next_batch(core.next_index, core.term, totals)
        if not bodies:
            return
        try:
            proposals.accepted(core.propose(bodies, now_ns))
        except TideError as error:
            proposals.refuse(len(bodies), error)

    def _note_leading(self) -> None:
        """Any call of the core may decide whether this member leads. It is noticed here, before an
        entry of another term is applied."""
        core = self._core
        term = core.term if core.role is Role.LEADER else 0
        if term != self.leading_term:
            if self.leading_term:
                log.info("this metaserver does not lead term %d any more", self.leading_term)
                self._proposals.fail_all(self.not_leader())
            if term:
                log.info("this metaserver leads term %d", term)
            self.leading_term = term

    # --- the five duties ---------------------------------------------------------------------

    async def _perform_duties(self, ready: Ready) -> None:
        """Those of ``raft/contract.py``, in their order."""
        self._tail.put(ready.records)
        if ready.early:
            self._post(ready.early)
        if self.leading_term:
            await self._answer_early(ready)
        if ready.hard_state is not None:
            await self._store_hard_state(ready.hard_state)
        if ready.records:
            try:
                await self._append(ready.records)
            except TideError as error:
                if error.code is not Code.NO_SPACE:
                    raise
                self._abandon(ready, error)
                return
        if ready.messages:
            self._post(ready.messages)
        self.applier.committed(ready.committed_index)
        self._read_index.learn(ready.reads)
        await self._apply()
        self._core.advance(ready, elapsed_ns(self._clock))

    def _post(self, envelopes: Sequence[Envelope]) -> None:
        if self.applier.state.totals.version >= WALL_TIMES:  # else others may not understand it
            envelopes = self._group_clock.tell(envelopes)
        self._appends.post(envelopes)

    async def _store_hard_state(self, state: HardState) -> None:
        """Store term and vote. While there is no room for them this member is as one that is down:
        it sends nothing, and drops what it receives."""
        while True:
            try:
                await self._hard_state.store(state)
            except TideError as error:
                if error.code is not Code.NO_SPACE:
                    raise
                self._once.warn(PATH, "no part in elections until there is room: %s", error)
            else:
                self._once.well(PATH, "there is room for term and vote again")
                return
            await trio.sleep(RETRY_LEASE_MS / 1000)
            self._inbox.clear()

    async def _answer_early(self, ready: Ready) -> None:
        """Clients wait for a leader. So what is committed, and on this disk already, is applied and
        answered before the next sync."""
        durable_index = ready.records[0].index - 1 if ready.records else self._log.last_index
        self.applier.committed(min(ready.committed_index, durable_index))
        if self.applier.is_behind:
            await self._apply()

    async def _append(self, records: Sequence[Record]) -> None:
        if records[0].index <= self._log.last_index:
            await self._log.truncate_suffix(records[0].index)
        await self._log.append(records)

    def _abandon(self, ready: Ready, error: TideError) -> None:
        """There is no room in the log. A leader of others steps down, and the fate of its records
        is theirs to decide; a member that is alone knows that the records are gone."""
        self._tail.drop_from(ready.records[0].index)
        self._core.abandon(ready, elapsed_ns(self._clock))
        log.warning("no room in the log for %d records: %s", len(ready.records), error)
        self._note_leading()
        self._proposals.fail(ready.records, error)

    async def _apply(self) -> None:
        """Apply a slice of what is committed. If that was not all, let other tasks run."""
        before = self.applier.applied_index
        await self.applier.apply_slice()
        applied_index = self.applier.applied_index
        self._read_index.applied(applied_index)
        if applied_index > before:
            version = self.applier.state.totals.version
            self._core.reports_vote_timeout = version >= TIMEOUT_IN_HEARTBEATS
        if self.applier.is_behind:
            await trio.lowlevel.checkpoint()

    def _follow_effects(self, term: int, effects: Sequence[Effect]) -> None:
        if term == self.leading_term:
            self.follow(effects)

    # --- checkpoints and the log -------------------------------------------------------------

    async def _install(self, checkpoint: Checkpoint, store: Store, installed: trio.Event) -> None:
        """Between two Readies."""
        state = State(store.kv)
        index, term = state.totals.applied_index, state.totals.applied_term
        if self.leads():
            store.close()  # elected meanwhile; if it is still needed one day, it is still there
        elif not self._core.wants_snapshot(index, term):
            store.close()
            await self._checkpoints.update_manifest(checkpoint, index, term, received=False)
        else:
            self.applier.replace(store, state)
            await restart_log(self._checkpoints, checkpoint, state, self._log)
            self._tail.clear()
            group = state.tables.servers.group() or self._core.configuration
            self._core.restored(index, term, group, elapsed_ns(self._clock))
            log.info("the checkpoint of %d that the leader sent is installed", index)
            self._read_index.applied(index)
        installed.set()

    async def _shorten_log(self) -> None:
        needed_from, self._log_needed_from = self._log_needed_from, 0
        before = self._log.first_index
        await self._log.truncate_prefix(needed_from)
        if self._log.first_index > before:
            self._core.dropped_prefix(self._log.first_index)

    async def _prepare_log(self) -> None:
        """Beside the loop: it can take long, and is not urgent."""
        try:
            await self._log.prepare()
        except TideError as error:
            if error.code is not Code.NO_SPACE:
                raise
            # Tried again after the next turn; until a segment is full nothing is missing.
        finally:
            self._preparing_log = False

    def close(self) -> None:
        """Give everything back, when ``run`` has ended."""
        self.applier.commit()
        self.applier.store.close()
        self._log.close()
        self._hard_state.close()


def ignore_effects(effects: Sequence[Effect]) -> None:
    """While this member does not lead: the next leader builds its tables from the state."""
