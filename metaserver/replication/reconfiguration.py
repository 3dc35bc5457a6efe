"""Changes the membership on the leader: new members catch up, then one step applies the change.

Every request is idempotent, and may be repeated to the next leader.
"""

import logging

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import ChangeMembers, Configuration
from ...fs.ports.clock import Clock, elapsed_ns
from ...fs.rpc.peer import Peer
from ..raft.contract import FollowerProgress
from .driver import Driver
from .reconfiguration_plan import MembershipPlan, check_majority, name_of, names_of, plan_change

ACTIVE_WITHIN_MS = 2_000
"""A member counts as up if a message from it has arrived within this time."""
NEAR_ENTRIES = 100
"""A new member becomes a voter when it has all entries that were committed when it was added, and
lacks at most this many later ones. However short the log is, a member without it gives no
protection against the next lost disk."""
POLL_INTERVAL_MS = 20
LOG_EVERY_NS = 10 * 10**9

log = logging.getLogger(__name__)


class Reconfiguration:
    """Membership changes and leadership transfers, while this member leads."""

    def __init__(self, driver: Driver, clock: Clock, server: int) -> None:
        self._driver = driver
        self._clock = clock
        self._server = server
        self._changing = trio.Lock()

    async def change(self, request: ChangeMembers, caller: Peer) -> None:
        """Add and remove members. Returns when the change is complete, or if it already was.

        Raises INVALID or UNAVAILABLE with the reason. Raises DISCONNECTED if the caller
        disconnects: new members then stay learners until the request is repeated or they are
        removed.
        """
        plan = await self._plan(request)
        if plan is None:
            return
        if plan.new:
            check_majority(plan.voters, {*self._up(), *plan.new}, self._configuration)
            await self._add_learners(request)
            await self._wait_caught_up(plan.new, caller)
        async with self._changing:
            # Another change may have been made meanwhile.
            plan = await self._plan(request)
            if plan is None:
                return
            check_majority(plan.voters, self._up(), self._configuration)
            log.info("the group will be %s", names_of(plan.voters))
            await self._switch_to(plan)

    async def _plan(self, request: ChangeMembers) -> MembershipPlan | None:
        # A change that an earlier leader began is completed first.
        await self._driver.until(lambda: not self._configuration.voters_before)
        return plan_change(self._configuration, request.add, request.remove)

    async def _add_learners(self, request: ChangeMembers) -> None:
        async with self._changing:
            plan = await self._plan(request)
            if plan is None:
                return
            step = plan.as_learners(self._configuration)
            if step.learners != self._configuration.learners or not _same_addresses(
                step.places, self._configuration.places
            ):
                log.info("%s receives the log, and has no vote yet", names_of(plan.new))
                await self._switch_to(step)

    async def _switch_to(self, plan: MembershipPlan) -> None:
        await self._driver.change_members(plan.voters, plan.learners, plan.places)

    async def _wait_caught_up(self, new: list[int], caller: Peer) -> None:
        """Wait, without a timeout, until the new members have nearly all of the log."""
        logged_ns = self._clock.monotonic_ns()
        target_index = self._driver.core.commit_index
        while behind := [server for server in new if not self._has_caught_up(server, target_index)]:
            if caller.closed:
                raise TideError(
                    Code.DISCONNECTED, "the command that requested this change has exited"
                )
            now = self._configuration
            for server in new:
                if server not in (*now.voters, *now.learners):
                    raise TideError(
                        Code.INVALID, f"{name_of(server)} was removed before it had caught up"
                    )
            if self._clock.monotonic_ns() - logged_ns > LOG_EVERY_NS:
                logged_ns = self._clock.monotonic_ns()
                log.info("still waiting for %s to catch up", names_of(behind))
            await trio.sleep(POLL_INTERVAL_MS / 1000)

    def _has_caught_up(self, server: int, target_index: int) -> bool:
        """Whether the member has the log up to ``target_index``, and nearly to its end."""
        core = self._driver.core
        if server in core.configuration.voters:
            return True  # a concurrent request for the same change has promoted it
        progress = core.progress().get(server)
        return (
            progress is not None
            and not progress.needs_snapshot
            and self._is_active(progress)
            and progress.match_index >= max(target_index, core.next_index - 1 - NEAR_ENTRIES)
        )

    async def transfer(self, server: int) -> None:
        """Transfer the leadership to a voter (0: the voter with the longest log), and wait until it
        leads.

        Raises INVALID or UNAVAILABLE with the reason.
        """
        receiver = server or self._most_advanced()
        if receiver == self._server:
            return
        self._check_receiver(receiver)
        log.info("handing over to %s", name_of(receiver))
        await self._driver.transfer(receiver)

    def _most_advanced(self) -> int:
        core = self._driver.core
        found = [
            (progress.match_index, server)
            for server, progress in core.progress().items()
            if server in core.configuration.voters and self._is_active(progress)
        ]
        if not found:
            raise TideError(
                Code.UNAVAILABLE,
                "no other voting member is up, so none can take over",
            )
        return max(found)[1]

    def _check_receiver(self, server: int) -> None:
        voters = self._configuration.voters
        if server not in voters:
            raise TideError(
                Code.INVALID,
                f"{name_of(server)} has no vote and cannot lead; the voters are {names_of(voters)}",
            )
        progress = self._driver.core.progress().get(server)
        if progress is None or not self._is_active(progress):
            raise TideError(Code.UNAVAILABLE, f"{name_of(server)} is down: start it first")

    @property
    def _configuration(self) -> Configuration:
        return self._driver.core.configuration

    def _up(self) -> set[int]:
        progress = self._driver.core.progress()
        return {self._server, *(server for server in progress if self._is_active(progress[server]))}

    def _is_active(self, progress: FollowerProgress) -> bool:
        silent_ns = elapsed_ns(self._clock) - progress.heard_ns
        return progress.heard_ns > 0 and silent_ns <= ACTIVE_WITHIN_MS * 10**6


def _same_addresses(addresses: list[ServerAddress], others: list[ServerAddress]) -> bool:
    return sorted(addresses, key=_id_of) == sorted(others, key=_id_of)


def _id_of(member: ServerAddress) -> int:
    return member.server
