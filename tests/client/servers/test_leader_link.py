"""The link follows the leader promptly, despite failed, partitioned, slow or replaced members."""

from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from tidefs.client.servers.leader_link import SessionOwner
from tidefs.client.servers.metaserver import MetaClient
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.discovery.members import Readdress
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.fs.messages.leases import Recall
from tidefs.fs.messages.meta import (
    GetAttributes,
    KeepAlive,
    Node,
    OpenSession,
    Removed,
    ResumeSession,
    Unlink,
)
from tidefs.tests.client.fake_servers import FakeMeta, Group, World, always, until
from tidefs.tests.sim.harness.ports import SimulatedClock

ATTRIBUTES = Attributes(5, Kind.FILE, 0o644, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1)
REMOVED = Removed(ATTRIBUTES, ATTRIBUTES)
ELECTION_S = 0.4


class House:
    """A group of metaservers, and a client configured with the initial members."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.world = World(nursery)
        self.metas: dict[str, FakeMeta] = {}
        self.client: MetaClient
        self.clock: SimulatedClock

    async def add(self, *hosts: str, server: int = 0) -> list[FakeMeta]:
        for host in hosts:
            meta = self.metas[host] = await FakeMeta(self.world, host, server=server).start()
            meta.rules += [
                always(GetAttributes, Node(ATTRIBUTES)),
                always(Unlink, REMOVED),
                lambda request, meta=meta: self.refusal(meta, request),
            ]
            first = next(iter(self.metas.values()))
            meta.alive, meta.sessions = first.alive, first.sessions
        self.world.group.consist_of(*self.metas.values())
        return [self.metas[host] for host in hosts]

    def refusal(self, meta: FakeMeta, request: object) -> TideError | None:
        leads = meta.view.leader == meta.server
        return None if leads else TideError(Code.NOT_LEADER, "not I")

    def remove(self, *hosts: str) -> None:
        for host in hosts:
            self.metas.pop(host).stop()
        self.world.group.consist_of(*self.metas.values())

    def elect(self, host: str | None) -> None:
        self.world.group.elect(self.metas[host] if host is not None else None)

    def cut_off(self, host: str, *others: str) -> None:
        """Silently drop all traffic between ``host`` and ``others``."""
        for other in others:
            self.world.network.block(host, other, hold=False)
            self.world.network.block(other, host, hold=False)

    async def works(self) -> float:
        """Wait until a request is answered, and return the elapsed time in seconds."""
        start = trio.current_time()
        await self.client.call(GetAttributes(5))
        return trio.current_time() - start


@asynccontextmanager
async def house_of(
    *hosts: str, told: tuple[str, ...] = (), readdress: Readdress | None = None
) -> AsyncIterator[House]:
    async with trio.open_nursery() as nursery:
        house = House(nursery)
        await house.add(*hosts)
        house.elect(hosts[0])
        addresses = [f"tcp:{host}:1" for host in told or hosts]
        ports = house.world.ports("client")
        house.clock = ports.clock
        house.client = MetaClient(ports, addresses, SessionOwner("client", 42), readdress)
        nursery.start_soon(house.client.run)
        yield house
        await house.client.close()
        nursery.cancel_scope.cancel()


async def test_the_leader_is_found_by_way_of_a_follower(autojump_clock):
    async with house_of("a", "b", "c", told=("c",)) as house:
        await house.works()
        assert house.metas["a"].of(OpenSession)
        assert not house.metas["c"].requests


async def test_a_mount_outlives_all_its_configured_members(autojump_clock):
    async with house_of("a", "b", told=("a",)) as house:
        await house.works()
        for new, old in (("c", "a"), ("d", "b"), ("e", "c")):
            await house.add(new)
            await trio.sleep(5)
            house.remove(old)
            if house.world.group.leader not in [meta.server for meta in house.metas.values()]:
                house.elect(new)
            await house.works()
        house.remove("d")
        house.elect("e")
        await house.works()
        assert list(house.metas) == ["e"]
        assert house.client.session == 100


async def test_all_members_are_replaced_before_the_next_poll(autojump_clock):
    """The leader notifies the client of the new members."""
    async with house_of("a", "b", "c") as house:
        await house.works()
        (leader, *_) = house.metas.values()
        await house.add("d", "e", "f")
        leader.tell_members()
        await trio.sleep(0.1)
        house.remove("a", "b", "c")
        house.elect("e")
        with trio.fail_after(1):
            await house.works()
        assert house.client.session == 100


async def test_members_announced_during_a_search_are_queried(autojump_clock):
    async with house_of("a", "b", "c") as house:
        await house.works()
        house.elect(None)
        house.metas["a"].cut()
        await trio.sleep(1)
        asked = {host: house.metas.pop(host) for host in ("a", "b", "c")}
        await house.add("d")
        house.elect("d")
        for meta in asked.values():
            meta.silent = True
        asked["b"].tell_members()
        with trio.fail_after(3):
            await house.works()


async def test_a_replacement_at_a_known_address_is_queried_for_the_members(autojump_clock):
    """All known members are removed, and a new member answers at one of their addresses."""
    async with house_of("a", "b", "c") as house:
        await house.works()
        await trio.sleep(5)
        house.remove("a", "b", "c")
        house.elect(None)
        await trio.sleep(5)
        await house.add("b", server=7)
        await house.add("d", "e")
        house.elect("e")
        with trio.fail_after(3):
            await house.works()
        assert house.metas["b"].asked < 30


async def test_addresses_are_resolved_again_when_all_known_members_are_removed(autojump_clock):
    looked_at_s = []

    async def look() -> list[str]:
        looked_at_s.append(trio.current_time())
        return [f"tcp:{host}:1" for host in house.metas]

    async with house_of("a", "b", "c", readdress=look) as house:
        await house.works()
        await trio.sleep(5)
        house.remove("a", "b", "c")
        house.elect(None)
        gone_s = trio.current_time()
        await trio.sleep(10)
        await house.add("d", "e", "f")
        house.elect("f")
        with trio.fail_after(3):
            await house.works()
        assert looked_at_s[0] >= gone_s + 1
        assert 9 <= len(looked_at_s) <= 13


async def test_a_removed_member_is_not_queried(autojump_clock):
    async with house_of("a", "b", told=("a",)) as house:
        await house.works()
        before = house.metas.pop("b")
        house.world.group.consist_of(house.metas["a"])
        await trio.sleep(10)
        asked = before.asked
        house.elect(None)
        house.metas["a"].cut()
        await trio.sleep(10)
        assert before.asked == asked


async def test_a_new_leader_is_followed_as_soon_as_there_is_one(autojump_clock):
    """The outage is hardly longer than the election."""
    async with house_of("a", "b", "c") as house:
        await house.works()
        for dead, heir in (("a", "b"), ("b", "c"), ("c", "a")):
            await trio.sleep(3)
            house.metas[dead].stop()
            house.elect(None)

            async def elect(heir: str = heir) -> None:
                await trio.sleep(ELECTION_S)
                house.elect(heir)

            async with trio.open_nursery() as both:
                both.start_soon(elect)
                took_s = await house.works()
            assert ELECTION_S < took_s < ELECTION_S + 0.1
            await house.metas[dead].start()


async def test_an_unreachable_member_does_not_delay_the_search(autojump_clock):
    async with house_of("a", "b", "c", "d") as house:
        house.cut_off("client", "a", "b")
        house.elect("d")
        start = trio.current_time()
        await house.works()
        assert trio.current_time() - start < 0.2


async def test_a_silently_deposed_leader_is_abandoned(autojump_clock):
    """The leader is stalled or partitioned, so its connection stays open."""
    async with house_of("a", "b", "c") as house:
        await house.works()
        house.cut_off("a", "client")

        async def elect() -> None:
            await trio.sleep(ELECTION_S)
            house.elect("b")

        async with trio.open_nursery() as both:
            both.start_soon(elect)
            took_s = await house.works()
        assert took_s < 1.5


async def test_a_mutation_in_flight_is_resent_with_the_same_id(autojump_clock):
    async with house_of("a", "b", "c") as house:
        await house.works()
        house.metas["a"].silent = True
        async with trio.open_nursery() as both:
            both.start_soon(house.client.call, Unlink(1, b"name"))
            both.start_soon(house.client.call, GetAttributes(6))
            await trio.sleep(ELECTION_S)
            house.elect("c")
        (mutation,) = house.metas["c"].mutations_of(Unlink)
        assert (mutation.session, mutation.sequence) == (100, 1)
        assert house.metas["c"].of(GetAttributes) == [GetAttributes(6)]


async def test_mutations_refused_by_a_former_leader_keep_their_ids(
    autojump_clock,
):
    async with house_of("a", "b") as house:
        await house.works()
        house.elect("b")
        async with trio.open_nursery() as callers:
            for inode in range(10):
                callers.start_soon(house.client.call, Unlink(inode, b"name"))
        assert house.metas["b"].of(Unlink)
        refused = house.metas["a"].mutations_of(Unlink)
        done = house.metas["b"].mutations_of(Unlink)
        assert len(set(done)) == len(done) == 10
        assert set(refused) <= set(done)


async def test_a_busy_leader_is_not_abandoned_while_other_members_name_it(autojump_clock):
    async with house_of("a", "b", "c") as house:
        await house.works()
        house.metas["a"].silent = True

        async def wake_up() -> None:
            await trio.sleep(3)
            house.metas["a"].silent = False

        async with trio.open_nursery() as both:
            both.start_soon(wake_up)
            with trio.move_on_after(2.9):
                await house.works()
        await house.works()
        assert not house.metas["b"].requests + house.metas["c"].requests
        assert len(house.metas["a"].of(OpenSession) + house.metas["a"].of(ResumeSession)) == 1


async def test_a_silent_leader_that_no_member_names_is_abandoned(autojump_clock, caplog):
    async with house_of("a", "b", "c") as house:
        await house.works()
        house.metas["a"].silent = True
        house.elect(None)
        start = trio.current_time()
        async with trio.open_nursery() as both:
            both.start_soon(house.works)
            await until(lambda: "looking for another leader" in caplog.text)
            assert 1.5 < trio.current_time() - start < 3
            house.elect("b")


@pytest.mark.parametrize("told", [("a", "b", "c"), ("a",)])
async def test_a_stale_leader_does_not_retain_a_client(autojump_clock, told):
    """The old leader is partitioned from the group without noticing, and answers only
    ``GetMember``."""
    async with house_of("a", "b", "c", told=told) as house:
        await house.works()
        deluded = house.metas["a"]
        world = house.world.group
        deluded.view = Group(world.term, deluded.server, world.commit_index)
        deluded.rules.append(always(ResumeSession, TideError(Code.UNAVAILABLE, "cut off")))
        deluded.rules.append(always(GetAttributes, "silence"))
        house.elect("b")
        assert await house.works() < 1.5
        assert house.client.session == 100
        house.metas["b"].stop()
        house.elect(None)
        async with trio.open_nursery() as both:
            both.start_soon(house.works)
            await trio.sleep(ELECTION_S)
            house.elect("c")
        assert not deluded.of(ResumeSession)


async def test_an_idle_mount_also_follows_the_leader(autojump_clock):
    async with house_of("a", "b", "c") as house:
        await house.works()
        house.cut_off("a", "client")
        house.elect("c")
        await trio.sleep(6)
        assert house.metas["c"].of(ResumeSession)
        assert await house.works() < 0.1


async def test_the_only_metaserver_is_waited_for_while_it_is_busy(autojump_clock):
    async with house_of("a") as house:
        await house.works()
        house.metas["a"].silent = True
        with trio.move_on_after(3.5):
            await house.works()
        house.metas["a"].silent = False
        await house.works()
        assert not house.metas["a"].of(ResumeSession)


async def test_a_responsive_leader_is_rarely_probed(autojump_clock):
    async with house_of("a", "b", "c") as house:
        await house.works()
        before = sum(meta.asked for meta in house.metas.values())
        end = trio.current_time() + 20
        while trio.current_time() < end:
            await house.works()
        asked = sum(meta.asked for meta in house.metas.values()) - before
        assert asked <= 6
        assert house.metas["a"].of(KeepAlive)


async def test_a_large_session_is_resumed_in_several_requests(autojump_clock):
    async with house_of("a", "b") as house:
        await house.works()
        for inode in range(1, 100_001):
            house.client.opened(inode << 40)
        for index in range(25_000):
            house.client.reserved(1 << 62, index, 1 << 62 | index)
        house.elect("b")
        await house.works()
        pieces = house.metas["b"].of(ResumeSession)
        assert [piece.more for piece in pieces] == [True] * 9 + [False]
        told = [inode for piece in pieces for inode in piece.open_inodes]
        assert told == [inode << 40 for inode in range(1, 100_001)]
        assert sum(len(piece.reserved) for piece in pieces) == 25_000


class Letting:
    """A session listener whose recalls block until ``may`` is set."""

    def __init__(self) -> None:
        self.recalled_inodes: list[list[int]] = []
        self.may = trio.Event()
        self.forgot_s: list[float] = []
        self.expired_sessions: list[int] = []

    def recalled(self, inodes: list[int], generation: int) -> Awaitable[None]:
        self.recalled_inodes.append(inodes)
        return self.may.wait()

    async def resuming(self): ...

    def linked(self, *_: int) -> None: ...

    def expired(self, session: int) -> None:
        self.expired_sessions.append(session)

    def leases_to_reclaim(self) -> list[int]:
        self.forgot_s.append(trio.current_time())
        return []


async def test_a_repeated_recall_joins_the_one_in_progress(autojump_clock):
    async with house_of("a") as house:
        await house.works()
        events = Letting()
        house.client.listen(events)
        peer = house.metas["a"]._peers[-1]
        for _ in range(100):
            with pytest.raises(TideError) as caught:
                await peer.call(Recall([5, 6], 1), timeout_ms=SESSION_LEASE_MS)
            assert caught.value.code is Code.BUSY
        assert events.recalled_inodes == [[5, 6]]
        with pytest.raises(TideError):
            await peer.call(Recall([5, 6], 2), timeout_ms=SESSION_LEASE_MS)
        assert events.recalled_inodes == [[5, 6], [5, 6]], "that is another one"
        events.may.set()
        assert (await peer.call(Recall([5, 6], 1))).generation == 1


async def test_each_recall_without_a_generation_ends_the_leases(autojump_clock):
    async with house_of("a") as house:
        await house.works()
        events = Letting()
        house.client.listen(events)
        peer = house.metas["a"]._peers[-1]
        first = events.may
        for _ in range(2):
            with pytest.raises(TideError, match="cannot be committed"):
                await peer.call(Recall([5]), timeout_ms=SESSION_LEASE_MS)
            events.may = trio.Event()
            events.may.set()
        assert events.recalled_inodes == [[5], [5]]
        first.set()
        await peer.call(Recall([5]))


async def test_a_recall_in_the_next_session_is_a_separate_recall(autojump_clock):
    async with house_of("a") as house:
        await house.works()
        events, meta = Letting(), house.metas["a"]
        house.client.listen(events)
        peer = meta._peers[-1]
        for count in (1, 2):
            with pytest.raises(TideError):
                await peer.call(Recall([5]), timeout_ms=SESSION_LEASE_MS)
            assert len(events.recalled_inodes) == count
            meta.alive.clear()
            await until(lambda: meta.alive)
        assert peer is meta._peers[-1]
        events.may.set()


async def test_the_session_lease_elapses_while_the_machine_is_suspended(autojump_clock):
    async with house_of("a") as house:
        await house.works()
        events, clock = Letting(), house.clock
        house.client.listen(events)
        await trio.sleep(1)
        assert house.client.lease_until_ns > clock.monotonic_ns()
        woken_s, resumed = trio.current_time(), len(house.metas["a"].of(ResumeSession))
        clock.asleep_s += 20
        assert house.client.lease_until_ns < clock.monotonic_ns()
        await until(lambda: len(house.metas["a"].of(ResumeSession)) > resumed)
        assert events.forgot_s[0] - woken_s <= 0.5
        assert trio.current_time() - woken_s < 1
        await trio.sleep(0.1)
        assert house.client.lease_until_ns > clock.monotonic_ns()
        resumed = len(house.metas["a"].of(ResumeSession))
        await trio.sleep(10)
        assert len(house.metas["a"].of(ResumeSession)) == resumed


async def test_a_client_whose_access_is_revoked_fails_and_drops_its_cache(autojump_clock, caplog):
    refusal = TideError(Code.ACCESS_DENIED, "this machine has no access any more")
    async with house_of("a", "b", "c") as house:
        await house.works()
        events, session = Letting(), house.client.session
        house.client.listen(events)
        house.metas["a"].refuses = refusal
        house.metas["a"].cut()
        with trio.move_on_after(10):
            await house.works()
        assert not events.expired_sessions, "one server may have a wrong clock"
        house.metas["b"].refuses = refusal
        house.metas["b"].cut()
        with pytest.raises(TideError, match="no access any more"), trio.fail_after(7):
            await house.works()
        assert events.expired_sessions == [session]
        for meta in house.metas.values():
            meta.refuses = None
        await until(lambda: house.client.session != session)
        assert await house.works() < 0.1, "it may have got access again"
    assert caplog.text.count("closing the connection: this machine has no access") <= 2
