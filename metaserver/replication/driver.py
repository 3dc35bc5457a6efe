"""What a metaserver wants of its group: changes made, reads confirmed, members changed.

The loop in ``ready_loop.py`` does the work; nothing here calls the core but through that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.base import Message, Request
from ...fs.messages.places import ServerPlace
from ...fs.ports.clock import Clock, elapsed_ns
from ..raft.contract import Core, Timing
from ..state.effects import Effect
from ..state.machine import State
from ..storage.checkpoint import Checkpoint
from ..storage.free_space import SpaceGuard
from ..storage.hard_state import HardStateFile
from ..storage.recovery import Recovered
from ..storage.store import Store
from .group_clock import GroupClock
from .log_tail import Send, drop
from .proposals import OWN, DoneCallback, Origin, Proposal
from .ready_loop import ReadyLoop, ignore_effects

RETRY_READ_MS = 20
RETRY_PERFORM_MS = 20


class Driver:
    """The part of one member in its group, as the rest of the metaserver knows it."""

    def __init__(
        self,
        core: Core,
        recovered: Recovered,
        hard_state: HardStateFile,
        clock: Clock,
        timing: Timing,
        space: SpaceGuard | None = None,
    ) -> None:
        """Takes over what was ``recovered``, and the file; ``close`` gives them back.

        ``space``: refuses changes before the disk is full. None: only the disk itself does.
        """
        self.core = core
        """To look at. Only the loop may call what changes it."""
        self.oplog = recovered.oplog
        """To look at."""
        self.space = space
        self.group_clock = GroupClock(clock)
        self.former_members: dict[int, tuple[bool, float]] = {}
        """The members of replaced groups that this process has met: whether they have stopped, and
        the time of the last contact (``fencing.py``)."""
        self.refused_keys: dict[tuple[str, int, bool], tuple[bytes, float]] = {}
        """The last refused key and its time, by role, number, and whether the present authority has
        certified the key (``service/renewals.py``)."""
        self._stores = recovered.stores
        self._checkpoints = recovered.checkpoints
        self._clock = clock
        self._timeout_s = 2 * timing.election_min_ns / 1e9
        """How long an election may take when all goes well."""
        self._loop = ReadyLoop(core, recovered, hard_state, clock, self.group_clock)
        self._applier = self._loop.applier
        self.deliver = self._loop.deliver
        self.drop_log_before = self._loop.drop_log_before
        self.leads = self._loop.leads
        self.until = self._loop.conditions.until
        """Wait for a condition that only the loop brings about."""

    async def run(self, send: Send = drop) -> None:
        """Work for ever. A failing disk (other than a full one) ends it with that TideError.

        ``send`` gets the messages for other members, Appends with their records. It must not block.
        """
        await self._loop.run(send)

    def close(self) -> None:
        """Give everything back, when ``run`` has ended."""
        self._loop.close()

    # --- what is known -----------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.core.term

    @property
    def state(self) -> State:
        """As far as it is applied. A new object after a checkpoint was installed."""
        return self._applier.state

    @property
    def store(self) -> Store:
        """That of the state."""
        return self._applier.store

    @property
    def applied_count(self) -> int:
        """Entries that were applied since the start."""
        return self._applier.applied_count

    @property
    def installed_count(self) -> int:
        """Checkpoints of a leader that were installed since the start."""
        return self._applier.replaced_count

    def lease_holds(self) -> bool:
        """Whether nobody else can lead, and the state has all that is committed, so that it answers
        strong reads: a follower may have shown already what is committed and not yet applied here.
        """
        return (
            elapsed_ns(self._clock) < self.core.lease_until_ns
            and self._applier.applied_index >= self.core.commit_index
            and self._applier.state.totals.applied_term == self.core.term
        )

    def has_lease(self, term: int) -> bool:
        """Whether this member leads ``term``, and nobody else can lead at the moment."""
        return self.core.term == term and self.lease_holds()

    # --- effects -----------------------------------------------------------------------------

    @contextmanager
    def effects_to(self, follow: Callable[[Sequence[Effect]], None]) -> Iterator[None]:
        """While this lasts, ``follow`` gets what each applied entry of the term that this member
        leads asks of the world, before its proposer is answered."""
        self._loop.follow = follow
        try:
            yield
        finally:
            self._loop.follow = ignore_effects

    # --- proposing ---------------------------------------------------------------------------

    def propose(
        self,
        request: Request[Any],
        done: DoneCallback,
        *,
        payload: Buffer = b"",
        origin: Origin = OWN,
    ) -> None:
        """Put a change into the log; ``done`` is called once, in the driver's task.

        NO_SPACE is raised at once when the disk has no room for it. ``done`` gets NOT_LEADER when
        another member leads, or leads before the outcome of the change is known. To send it again
        to that member, with the same origin, gets the answer.
        """
        if self.space is not None:
            self.space.check(request)
        self._loop.propose(Proposal(request, payload, origin, done))

    async def perform(self, request: Request[Any]) -> Message:
        """Propose a change of the leader's own, and wait for its reply."""
        finished = trio.Event()
        outcome: list[Message | TideError] = []

        def done(reply: Message | TideError, index: int) -> None:
            outcome.append(reply)
            finished.set()

        self.propose(request, done)
        await finished.wait()
        if isinstance(outcome[0], TideError):
            raise outcome[0]
        return outcome[0]

    # --- members and leadership --------------------------------------------------------------

    async def _call(self, call: Callable[[int], None]) -> None:
        """Have ``call`` done in the driver's task; its TideError is raised here."""
        finished = trio.Event()
        failed: list[TideError] = []

        def perform(now_ns: int) -> None:
            try:
                call(now_ns)
            except TideError as error:
                failed.append(error)
            finished.set()

        self._loop.call(perform)
        await finished.wait()
        if failed:
            raise failed[0]

    async def change_members(
        self, voters: Sequence[int], learners: Sequence[int], places: Sequence[ServerPlace]
    ) -> None:
        """As ``Core.change_members``; returns when it is committed, and joint no more.

        NOT_LEADER also when its outcome is not known.
        """
        await self._call(lambda now_ns: self.core.change_members(voters, learners, places, now_ns))
        term = self.core.term
        await self.until(lambda: self._is_settled() or self.core.term != term or not self.leads())
        now = self.core.configuration
        if not self._is_settled() or sorted(now.voters) != sorted(voters):
            raise self._loop.not_leader()

    def _is_settled(self) -> bool:
        """Whether no change of members is under way."""
        return (
            not self.core.configuration.voters_before
            and self.oplog.last_members_index <= self.core.commit_index
        )

    async def transfer(self, server: int) -> None:
        """Have another voter lead, 0: the one that has most of the log. Returns when it does.

        UNAVAILABLE when it does not within the time of an election.
        """
        server = server or self._most_advanced()
        await self._call(lambda now_ns: self.core.transfer(server, now_ns))
        with trio.move_on_after(2 * self._timeout_s):
            await self.until(lambda: self.core.leader == server)
            return
        name = server_name(ServerId(server))
        raise TideError(
            Code.UNAVAILABLE,
            f"metaserver {name} has not taken over; look at its status, and try again",
        )

    def _most_advanced(self) -> int:
        """The other voter that has most of the log. NOT_LEADER, INVALID when there is none."""
        if not self.leads():
            raise self._loop.not_leader()
        voters = self.core.configuration.voters
        found = {one: known for one, known in self.core.progress().items() if one in voters}
        if not found:
            raise TideError(Code.INVALID, "there is no other voter in the group that could lead")
        return max(found, key=lambda one: found[one].match_index)

    async def wait_leading(self) -> int:
        """Until this member leads and its state has all that earlier leaders answered: the term."""
        await self.until(self._is_serving)
        return self._loop.leading_term

    async def wait_not_leading(self, term: int) -> None:
        """Until this member does not lead that term (any more)."""
        await self.until(lambda: self._loop.leading_term != term)

    def _is_serving(self) -> bool:
        term = self._loop.leading_term
        return term > 0 and self._applier.state.totals.applied_term == term

    # --- reading -----------------------------------------------------------------------------

    async def confirm(self) -> None:
        """Return when a strong read may be answered from ``state``: at once with the lease, else
        when consensus has confirmed what must be applied before. Any member may ask.

        NOT_LEADER or UNAVAILABLE when that takes longer than an election.
        """
        if self.lease_holds():
            return
        with trio.move_on_after(self._timeout_s):
            while True:
                read = self._loop.join_read()
                await read.answered.wait()
                if read.good:
                    return
                await trio.sleep(RETRY_READ_MS / 1000)
        if self.core.leader and not self.leads():
            raise self._loop.not_leader()
        raise TideError(
            Code.UNAVAILABLE, "no majority of the metaservers can be reached from this one"
        )

    # --- checkpoints -------------------------------------------------------------------------

    async def install(self, checkpoint: Checkpoint) -> None:
        """Let a checkpoint that was received take the place of state and log. Nothing happens when
        this member knows as much already."""
        manifest = checkpoint.manifest
        if self.core.wants_snapshot(manifest.index, manifest.term):
            store = await self._stores.open_copy(checkpoint.state_path)
            await self._loop.install(checkpoint, store)
        else:
            await self._checkpoints.update_manifest(
                checkpoint, manifest.index, manifest.term, received=False
            )

    def commit(self) -> None:
        """Let the working copy keep what was applied. A failure loses nothing: the log has it."""
        self._applier.commit()


async def perform_with_retry(driver: Driver, request: Request[Any]) -> Message:
    """``driver.perform``, repeated while the leadership is being handed over, which may fail."""
    while True:
        try:
            return await driver.perform(request)
        except TideError as error:
            if error.code not in (Code.UNAVAILABLE, Code.BUSY):
                raise
        await trio.sleep(RETRY_PERFORM_MS / 1000)
