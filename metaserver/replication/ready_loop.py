"""The Raft loop: takes in messages and proposals, then persists, sends, applies and replies.

One task runs the loop and performs the five duties of ``raft/contract.py``. All proposals that are
waiting when an iteration begins are logged together and share one sync (group commit); later
proposals share the next sync. Nothing is applied or answered before the sync has returned. Only
applying may lag behind its Ready: it is done in slices, so that a member with a backlog still
processes messages.
"""

import itertools
import logging
from collections.abc import Callable, Sequence

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.flight_recorder import recorder
from ...fs.ids import ServerId, server_name
from ...fs.internal_errors import internal_errors
from ...fs.log import WarningLimiter
from ...fs.messages.health import InternalErrors
from ...fs.messages.raft import Heartbeat, HeartbeatReply
from ...fs.ports.clock import Clock, elapsed_ns
from ...fs.rpc.wakeups import WakeupEvent
from ..raft.contract import Core, Envelope, HardState, Ready, Record, Role
from ..raft.validation import LostRecordsError
from ..state.effects import Effect
from ..storage.checkpoint import Checkpoint
from ..storage.hard_state import PATH, HardStateFile
from ..storage.recovery import Recovered, restart_log
from ..storage.store import Store
from ..upgrade.opening import open_state
from .apply import Applier
from .conditions import Conditions
from .core_timer import CoreTimer
from .group_clock import GroupClock
from .log_suffix import AppendSender, LogSuffix, Send
from .proposals import Proposal, Proposals
from .read_index import ReadIndex, ReadRound

RETRY_HARD_STATE_MS = 1_000
FOLLOWER_BATCH_ENTRIES = 32
"""A follower applies at the next heartbeat, or after this many entries: in a batch, the code stays
in the processor's caches."""

log = logging.getLogger(__name__)


class ReadyLoop:
    """Runs one core over one log and one state. Other components use it through ``Driver``."""

    _tasks: trio.Nursery
    """The nursery of ``run``."""
    _appends: AppendSender
    """Exists only during ``run``."""

    def __init__(
        self,
        core: Core,
        recovered: Recovered,
        hard_state: HardStateFile,
        clock: Clock,
        group_clock: GroupClock,
    ) -> None:
        """Take ownership of ``recovered`` and ``hard_state``; ``close`` releases them."""
        self._core = core
        self._log = recovered.oplog
        self._checkpoints = recovered.checkpoints
        self._watch = recovered.stores.watch
        self._hard_state = hard_state
        self._clock = clock
        self._group_clock = group_clock
        self._suffix = LogSuffix()
        self._proposals = Proposals(group_clock)
        self.applier = Applier(
            recovered.store,
            recovered.state,
            self._log,
            self._suffix,
            clock,
            answer=self._proposals.answer,
            follow=self._follow_effects,
        )
        self._read_index = ReadIndex()
        self._inbox: list[Envelope] = []
        self._calls: list[Callable[[int], None]] = []
        self._snapshots: list[tuple[Checkpoint, Store, trio.Event]] = []
        self._wake = WakeupEvent()
        self.conditions = Conditions()
        self._timer = CoreTimer(clock, self.wake)
        self.leading_term = 0
        """The term that this member leads, or 0."""
        self.follow: Callable[[Sequence[Effect]], None] = ignore_effects
        """See ``Driver.effects_to``."""
        self._log_needed_from = 0
        self._preparing_log = False
        self.has_lost_records = False
        """Whether the leader's heartbeats are refused with ``LostRecordsError``."""
        self.member_errors: dict[int, InternalErrors | None] = {}
        """By member, the internal errors in its last reply to a heartbeat."""
        self._once = WarningLimiter(log)

    # --- inputs ------------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedule an iteration of the loop."""
        self._wake.trigger()

    def deliver(self, envelope: Envelope) -> None:
        """Queue a message from another member."""
        self._inbox.append(envelope)
        self._wake.trigger()

    def propose(self, proposal: Proposal) -> None:
        """Queue a change for the log."""
        self._proposals.waiting.append(proposal)
        self._wake.trigger()

    def call(self, call: Callable[[int], None]) -> None:
        """Queue ``call`` to run between two Readies. It receives the time, and must not raise."""
        self._calls.append(call)
        self._wake.trigger()

    def join_read(self) -> ReadRound:
        """Join the ReadIndex round that all reads of this iteration share."""
        self._wake.trigger()
        return self._read_index.join()

    async def install(self, checkpoint: Checkpoint, store: Store) -> None:
        """Replace the state and the log with a checkpoint that is open as ``store``."""
        installed = trio.Event()
        self._snapshots.append((checkpoint, store, installed))
        self._wake.trigger()
        await installed.wait()

    def drop_log_before(self, index: int) -> None:
        """Allow the records before ``index`` to be dropped, because a checkpoint covers them."""
        self._log_needed_from = index
        self._wake.trigger()

    def leads(self) -> bool:
        """Whether this member is the leader, as far as it knows."""
        return self._core.role is Role.LEADER

    def not_leader(self) -> TideError:
        """The error with which a member that does not lead refuses a change."""
        if self._core.leader and not self.leads():
            name = server_name(ServerId(self._core.leader))
            return TideError(Code.NOT_LEADER, f"metaserver {name} leads")
        return TideError(Code.NOT_LEADER, "it is not known which metaserver leads")

    # --- the loop ----------------------------------------------------------------------------

    async def run(self, send: Send) -> None:
        """Run until cancelled. Raises the TideError of a disk failure, other than a full disk."""
        async with trio.open_nursery() as self._tasks:
            self._appends = AppendSender(
                self._log, self._suffix, lambda term: self.leading_term == term, send, self._tasks
            )
            self._tasks.start_soon(self.applier.keep_committing)
            self._tasks.start_soon(self._timer.run)
            self._wake.trigger()
            while True:
                await self._wake.wait()
                await self._iterate()

    async def _iterate(self) -> None:
        """Process inputs and Readies until no work remains."""
        for earlier_passes in itertools.count():
            self._process_inputs(elapsed_ns(self._clock))
            if self._snapshots:
                await self._install(*self._snapshots[0])
                del self._snapshots[0]
            ready = self._core.ready()
            self._note_leading()
            if ready is None and not self.applier.is_behind:
                break
            if earlier_passes:
                self.conditions.check()
            await (self._apply() if ready is None else self._perform_duties(ready))
        if self._log.wants_preparation and not self._preparing_log:
            self._preparing_log = True
            self._tasks.start_soon(self._prepare_log)
        if self._log_needed_from:
            await self._shorten_log()
        self.conditions.check()
        self._timer.arm(self._core.deadline_ns)

    def _process_inputs(self, now_ns: int) -> None:
        """Pass all queued inputs to the core. Messages precede the tick, so that a member that was
        paused reads its messages before it starts an election."""
        core = self._core
        if self._inbox:
            inbox = self._inbox
            self._inbox = []
            for envelope in inbox:
                self._step(envelope, now_ns)
        deadline_ns = core.deadline_ns
        if deadline_ns is not None and deadline_ns <= now_ns:
            core.tick(now_ns)
        if self._calls:
            calls = self._calls
            self._calls = []
            for call in calls:
                call(now_ns)
        self._read_index.ask(core, now_ns)
        if self._proposals.waiting:
            self._propose_waiting(now_ns)

    def _step(self, envelope: Envelope, now_ns: int) -> None:
        try:
            self._core.step(envelope, now_ns)
        except TideError as error:
            self.has_lost_records |= isinstance(error, LostRecordsError)
            sender = server_name(ServerId(envelope.sender))
            what = type(envelope.message).__name__
            self._once.warn(
                f"{sender} {what} {error.code}", "%s of %s is refused: %s", what, sender, error
            )
        else:
            self._group_clock.observe(envelope, now_ns)
            if isinstance(envelope.message, HeartbeatReply):
                self.member_errors[envelope.sender] = envelope.message.internal_errors
            elif isinstance(envelope.message, Heartbeat):
                self.has_lost_records = False

    def _propose_waiting(self, now_ns: int) -> None:
        """Move waiting proposals into the core, as many as fit in one batch."""
        core = self._core
        if self.leads():
            self._group_clock.compare(core.configuration, core.leader)
        totals = self.applier.state.totals
        bodies = self._proposals.next_batch(core.next_index, core.term, totals)
        if not bodies:
            return
        try:
            self._proposals.accepted(core.propose(bodies, now_ns))
        except TideError as error:
            self._proposals.refuse(len(bodies), error)

    def _note_leading(self) -> None:
        """Detect a change of leadership, which any call of the core may cause, before an entry of
        another term is applied."""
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
        """Perform the duties of ``raft/contract.py``, in order."""
        self._suffix.put(ready.records)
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
        self._read_index.learn(ready.reads)
        backlog = ready.committed_index - self.applier.applied_index
        is_awaited = self.leading_term or self._read_index.is_waiting
        if is_awaited or not ready.records or backlog >= FOLLOWER_BATCH_ENTRIES:
            self.applier.committed(ready.committed_index)
            if self.applier.is_behind or self._read_index.is_waiting:
                await self._apply()
        self._core.advance(ready, elapsed_ns(self._clock))

    def _post(self, envelopes: Sequence[Envelope]) -> None:
        envelopes = self._group_clock.stamp(envelopes)
        if errors := internal_errors():
            envelopes = [_with_errors(envelope, errors) for envelope in envelopes]
        self._appends.post(envelopes)

    async def _store_hard_state(self, state: HardState) -> None:
        """Store the term and the vote. While the disk has no space for them, this member behaves as
        if it were down: it sends nothing, and drops incoming messages."""
        while True:
            try:
                await self._hard_state.store(state)
            except TideError as error:
                if error.code is not Code.NO_SPACE:
                    raise
                self._once.warn(
                    PATH, "cannot take part in elections until the disk has space: %s", error
                )
            else:
                self._once.recovered(PATH, "the disk has space for the term and vote again")
                return
            await trio.sleep(RETRY_HARD_STATE_MS / 1000)
            self._inbox.clear()

    async def _answer_early(self, ready: Ready) -> None:
        """On the leader, apply and answer the entries that are committed and locally durable before
        the next sync, because clients are waiting for them."""
        durable_index = ready.records[0].index - 1 if ready.records else self._log.last_index
        self.applier.committed(min(ready.committed_index, durable_index))
        if self.applier.is_behind:
            await self._apply()

    async def _append(self, records: Sequence[Record]) -> None:
        self._watch.check()  # proposals are derived from the state
        if records[0].index <= self._log.last_index:
            await self._log.truncate_suffix(records[0].index)
        await self._log.append(records)

    def _abandon(self, ready: Ready, error: TideError) -> None:
        """Handle a log without space. The leader of a larger group steps down, and the other
        members decide the outcome of its records; in a group of one, the records have definitely
        failed."""
        self._suffix.drop_from(ready.records[0].index)
        self._core.abandon(ready, elapsed_ns(self._clock))
        log.warning("no space in the log for %d records: %s", len(ready.records), error)
        self._note_leading()
        self._proposals.fail(ready.records, error)

    async def _apply(self) -> None:
        """Apply a slice of the committed entries, and yield to other tasks if more remain."""
        self._watch.check()  # LMDB can crash if it changes a tree with old pages
        recorder.set_paused(self._core.role is not Role.LEADER)  # it would repeat the leader
        await self.applier.apply_slice()
        recorder.set_paused(False)
        self._read_index.applied(self.applier.applied_index)
        if self.applier.is_behind:
            await trio.lowlevel.checkpoint()

    def _follow_effects(self, term: int, effects: Sequence[Effect]) -> None:
        if term == self.leading_term:
            self.follow(effects)

    # --- checkpoints and the log -------------------------------------------------------------

    async def _install(self, checkpoint: Checkpoint, store: Store, installed: trio.Event) -> None:
        """Install a received checkpoint. Called between two Readies."""
        state = open_state(store.kv)
        index = state.totals.applied_index
        term = state.totals.applied_term
        if self.leads():
            store.close()  # elected meanwhile; the checkpoint remains on disk in case it is needed
        elif not self._core.wants_snapshot(index, term):
            store.close()
            await self._checkpoints.update_manifest(checkpoint, index, term, received=False)
        else:
            self.applier.replace(store, state)
            await restart_log(self._checkpoints, checkpoint, state, self._log)
            self._suffix.clear()
            group = state.tables.servers.group() or self._core.configuration
            self._core.restored(index, term, group, elapsed_ns(self._clock))
            log.info("the checkpoint of %d that the leader sent is installed", index)
            self._read_index.applied(index)
        installed.set()

    async def _shorten_log(self) -> None:
        needed_from = self._log_needed_from
        self._log_needed_from = 0
        before = self._log.first_index
        await self._log.truncate_prefix(needed_from)
        if self._log.first_index > before:
            self._core.dropped_prefix(self._log.first_index)

    async def _prepare_log(self) -> None:
        """Prepare the next log segment in a separate task: it can be slow, and is not urgent."""
        try:
            await self._log.prepare()
        except TideError as error:
            if error.code is not Code.NO_SPACE:
                raise
            # Retried after the next iteration; the segment is not needed until one is full.
        finally:
            self._preparing_log = False

    def close(self) -> None:
        """Release all resources, after ``run`` has ended."""
        self.applier.commit()
        self.applier.store.close()
        for _, store, _ in self._snapshots:
            store.close()
        self._log.close()
        self._hard_state.close()


def ignore_effects(effects: Sequence[Effect]) -> None:
    """Discard effects while this member does not lead: a new leader builds its tables from the
    state."""


def _with_errors(envelope: Envelope, errors: InternalErrors) -> Envelope:
    if not isinstance(envelope.message, HeartbeatReply):
        return envelope
    return envelope._replace(message=replace(envelope.message, internal_errors=errors))
