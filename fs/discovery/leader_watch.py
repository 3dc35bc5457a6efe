"""Detects that the leader has failed or was replaced.

An open connection proves nothing: it stays open during a partition, or when the machine hangs. When
a call stays unanswered briefly, the leader *and* the other members are queried. If a later term has
a leader, the connection is closed immediately. A leader that is merely busy is retained, because
its followers still report it as the leader.
"""

import logging
from collections.abc import Iterable
from typing import NamedTuple

import trio

from ..errors import TideError
from ..ids import ServerId, server_name
from ..limits import (
    LEADER_PROBE_TIMEOUT_MS,
    LEADER_REFRESH_MS,
    LEADER_TICK_MS,
    LEADER_UNRESPONSIVE_MAX_MS,
    MEMBER_ANSWER_TIMEOUT_MS,
)
from ..messages.raft import GetMember, MemberStatus
from ..ports.clock import Clock
from ..rpc.peer import Peer
from .member_links import MemberLinks
from .members import Contact, Members

NS_PER_MS = 10**6

log = logging.getLogger(__name__)


class Leader(NamedTuple):
    """A member that claims to be the leader. ``peer`` is closed when it should be replaced."""

    peer: Peer
    address: str
    server: int
    term: int


class Watch:
    """Closes the connection to ``leader`` when it should be replaced."""

    def __init__(self, clock: Clock, links: MemberLinks, members: Members, leader: Leader) -> None:
        self._clock = clock
        self._links = links
        self._members = members
        self._leader = leader
        self._oldest_call = 0
        self._silent_since_ns: int | None = None

    async def run(self) -> None:
        """Run until the connection is closed."""
        peer = self._leader.peer
        refreshed_ns = self._clock.monotonic_ns()
        while not peer.closed:
            with trio.move_on_after(LEADER_TICK_MS / 1000):
                await peer.wait_closed()
            now_ns = self._clock.monotonic_ns()
            if self._is_stuck():
                self._judge(await self._query(self._others()), now_ns)
            elif now_ns - refreshed_ns >= LEADER_REFRESH_MS * NS_PER_MS:
                # Membership can change, and a leader can fail while no call is pending.
                refreshed_ns = now_ns
                self._judge(await self._query([]), now_ns)

    def _is_stuck(self) -> bool:
        """Whether a call has been pending since the last tick, or the last status query failed."""
        before, self._oldest_call = self._oldest_call, self._leader.peer.oldest_call
        return self._silent_since_ns is not None or self._oldest_call == before != 0

    def _others(self) -> list[Contact]:
        members = self._members
        contacts = members.contacts()
        return [one for one in contacts if members.server_of(one) != self._leader.server]

    async def _query(self, others: list[Contact]) -> dict[int, MemberStatus]:
        """Query the status of the leader and of ``others``. Return the replies by server id."""
        statuses: dict[int, MemberStatus] = {}
        with trio.move_on_after(LEADER_PROBE_TIMEOUT_MS / 1000):
            async with trio.open_nursery() as asking:

                async def ask_leader() -> None:
                    try:
                        status = await self._leader.peer.call(GetMember())
                    except TideError:
                        return
                    self._members.record_status(status)
                    statuses[self._leader.server] = status

                async def ask_other(contact: Contact) -> None:
                    answer = await self._links.query_status(contact, MEMBER_ANSWER_TIMEOUT_MS)
                    if answer is not None:
                        statuses[answer.status.server] = answer.status
                    if self._members.leader_term > self._leader.term:
                        asking.cancel_scope.cancel()

                asking.start_soon(ask_leader)
                for contact in others:
                    asking.start_soon(ask_other, contact)
        return statuses

    def _judge(self, statuses: dict[int, MemberStatus], now_ns: int) -> None:
        leader, members = self._leader, self._members
        its_own = statuses.pop(leader.server, None)
        if members.leader_term > leader.term:
            who = server_name(ServerId(members.leader_id))
            self._leave(f"{who} leads in term {members.leader_term}")
        elif its_own is not None and not members.leads(its_own):
            self._leave("it is no longer the leader")
        elif its_own is not None or self._is_named_by(statuses.values()) or not self._others():
            self._silent_since_ns = None
        elif self._silent_since_ns is None:
            self._silent_since_ns = now_ns
        elif now_ns - self._silent_since_ns >= LEADER_UNRESPONSIVE_MAX_MS * NS_PER_MS:
            self._leave("it does not answer, and no other member confirms it as the leader")

    def _is_named_by(self, others: Iterable[MemberStatus]) -> bool:
        leader = self._leader
        return any((other.leader, other.term) == (leader.server, leader.term) for other in others)

    def _leave(self, reason: str) -> None:
        peer = self._leader.peer
        if not peer.closed:
            log.warning("%s: looking for another leader: %s", peer.name, reason)
            peer.close(reason)
