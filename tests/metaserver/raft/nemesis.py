"""Faults and requests as single actions, which Hypothesis or ``walk`` combines.

A group must survive these faults: messages are lost, duplicated, delayed and reordered (Raft's
network model); links fail in one direction; processes crash between any two duties and lose
unwritten state, down to single records; processes pause; disks fill up; clocks run at different
rates, within the configured drift; members are added and removed, become leader, and fall behind
the log. A disk never returns wrong data, and is never lost.
"""

import random
from collections.abc import Callable

from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.raft import TimeoutNow
from tidefs.metaserver.raft.contract import Begin, Core
from tidefs.metaserver.raft.core import Member

from .fake_log import Checkpoint
from .harness import MS, TIMING, Server, World

WILD = TIMING._replace(drift_parts=4, spare_records=3)
"""Clocks differ by a quarter, so that code which ignores drift grants overlong leases."""

VOTERS = (1, 2, 3)
SPARES = (4, 5, 6)
LIVELY_NS = 20_000 * MS
"""How long a healed group may take to make progress."""
EXPECTED = {Code.NOT_LEADER, Code.UNAVAILABLE, Code.BUSY, Code.INVALID}


class Nemesis:
    """The actions on one world. They accept any numbers as arguments."""

    def __init__(
        self, make: Callable[[Begin], Core] = Member, draws: Callable[[int], int] | None = None
    ) -> None:
        self.world = World(VOTERS, make=make, timing=WILD)
        for spare in SPARES:
            self.world.add(spare)
        self.count = 0
        self.snapshots: list[tuple[int, Checkpoint]] = []
        if draws:
            for server in self.world.servers.values():
                server.below = draws

    def begin(self, clocks: int) -> None:
        """Start with clocks that differ, and run at rates within the allowed drift."""
        widest = 1_000_000 // WILD.drift_parts // 2 - 10_000
        for server in self.world.servers.values():
            clocks, step = divmod(clocks, 3)
            server.clock_parts = (step - 1) * widest
            server.clock_ahead_ns = server.server * 1_000 * MS
        self.world.start()

    def _server(self, number: int) -> Server:
        servers = list(self.world.servers.values())
        return servers[number % len(servers)]

    def _up(self, number: int) -> Server | None:
        servers = self.world.up()
        return servers[number % len(servers)] if servers else None

    def _leading(self, number: int) -> Server | None:
        """A server in the leader role, or any other server if there is none."""
        leading = [server for server in self.world.up() if server.leads and not server.asleep]
        return leading[number % len(leading)] if leading else self._up(number)

    # --- time and messages

    def run(self, ms: int, _: int = 0) -> None:
        """Let time pass without new faults."""
        self.world.run((ms % 600 + 1) * MS)

    def pause(self, ms: int, _: int = 0) -> None:
        """Let time pass while all members are paused."""
        self.world.now_ns += (ms % 600 + 1) * MS

    def tick(self, number: int, _: int = 0) -> None:
        """One member ticks."""
        server = self._up(number)
        if server:
            server.tick()

    def impatient(self, number: int, _: int = 0) -> None:
        """The timer of one member expires."""
        server = self._up(number)
        due_ns = self.world.due_ns(server) if server else None
        if server and due_ns is not None:
            self.world.now_ns = max(self.world.now_ns, due_ns)
            server.tick()

    def deliver(self, number: int, _: int = 0) -> None:
        """Any packet arrives, also before earlier ones."""
        flying = self.world.network.flying()
        if flying:
            self.world.deliver(flying[number % len(flying)])

    def deliver_all(self, _: int = 0, __: int = 0) -> None:
        """All present packets arrive."""
        self.world.deliver_all()

    def lose(self, number: int, _: int = 0) -> None:
        """A packet is lost."""
        flying = self.world.network.flying()
        if flying:
            flying[number % len(flying)].gone = True

    def double(self, number: int, _: int = 0) -> None:
        """A packet is duplicated."""
        flying = self.world.network.flying()
        if flying:
            self.world.network.double(flying[number % len(flying)])

    def delay(self, number: int, ms: int) -> None:
        """A packet is delayed."""
        flying = self.world.network.flying()
        if flying:
            self.world.network.delay(flying[number % len(flying)], (ms % 2_000) * MS)

    # --- links

    def cut(self, one: int, other: int) -> None:
        """A link fails in one direction."""
        self.world.network.cut.add((self._server(one).server, self._server(other).server))

    def part(self, mask: int, _: int = 0) -> None:
        """A partition into two sides."""
        sides: tuple[list[int], list[int]] = ([], [])
        for server in self.world.servers:
            sides[mask >> server & 1].append(server)
        self.world.partition(*sides)

    def isolate_leader(self, _: int = 0, __: int = 0) -> None:
        """The leader is partitioned, and has not stepped down yet."""
        leader = self.world.leader()
        if leader:
            self.world.isolate(leader.server)

    def part_from_leader(self, number: int, _: int = 0) -> None:
        """The links between the leader and one member fail; the others reach both."""
        leader, other = self.world.leader(), self._server(number)
        if leader and leader is not other:
            self.world.network.isolate(other.server, [leader.server])

    def heal(self, _: int = 0, __: int = 0) -> None:
        """All links work."""
        self.world.heal()

    # --- processes and disks

    def crash(self, number: int, torn: int) -> None:
        """A process crashes, and loses what is not on its disk."""
        server = self._up(number)
        if server:
            server.crash(torn % 4)

    def crash_leader(self, _: int, torn: int) -> None:
        """The leader crashes."""
        leader = self.world.leader()
        if leader:
            leader.crash(torn % 4)

    def restart(self, number: int, _: int = 0) -> None:
        """A process starts again."""
        down = [server for server in self.world.servers.values() if not server.up]
        if down:
            down[number % len(down)].start()

    def restart_at_once(self, number: int, torn: int) -> None:
        """A process crashes and starts again at once."""
        server = self._up(number)
        if server:
            server.crash(torn % 4)
            server.start()

    def restart_all(self, _: int = 0, __: int = 0) -> None:
        """All processes start again."""
        self.world.start()

    def hold(self, number: int, _: int = 0) -> None:
        """A disk is slow: duties are done only by ``duty`` or ``release``."""
        server = self._up(number)
        if server:
            server.held = True

    def duty(self, number: int, _: int = 0) -> None:
        """A held server does one duty."""
        held = [server for server in self.world.up() if server.held]
        if held:
            held[number % len(held)].do_duty()

    def release(self, number: int, _: int = 0) -> None:
        """A slow disk becomes fast again."""
        held = [server for server in self.world.up() if server.held]
        if held:
            held[number % len(held)].held = False
            held[number % len(held)].work()

    def fill(self, number: int, tears: int) -> None:
        """A disk fills up. ``tears``: the hard state is still written."""
        server = self._server(number)
        server.disk.full, server.tears = True, bool(tears % 2)

    def free(self, _: int = 0, __: int = 0) -> None:
        """All disks have free space again."""
        for server in self.world.servers.values():
            server.disk.full = False

    # --- requests

    def propose(self, number: int, count: int) -> None:
        """A leader, which may be an old one, gets a proposal."""
        server = self._leading(number)
        if server:
            self.count += 1
            bodies = [f"p{self.count}.{place}".encode() for place in range(count % 3 + 1)]
            allowed(server.propose, *bodies)

    def read(self, number: int, _: int = 0) -> None:
        """A strong read by any server, under the lease if it has one."""
        server = self._up(number)
        if server:
            self.count += 1
            server.read(self.count)

    def read_from_leader(self, number: int, _: int = 0) -> None:
        """A strong read by a server in the leader role."""
        server = self._leading(number)
        if server:
            self.count += 1
            server.read(self.count)

    def read_index(self, number: int, _: int = 0) -> None:
        """A strong read by any server, without the lease."""
        server = self._up(number)
        if server:
            self.count += 1
            server.read_index(self.count)

    def transfer(self, number: int, to: int) -> None:
        """A leadership transfer, which may fail."""
        server = self._leading(number)
        if server:
            allowed(server.transfer, self._server(to).server)

    def transfer_late(self, to: int, ms: int) -> None:
        """A TimeoutNow arrives after the leader has abandoned the transfer."""
        leader, target = self.world.leader(), self._server(to)
        if leader is None:
            return
        allowed(leader.transfer, target.server)
        for packet in self.world.network.flying(leader.server, target.server):
            if isinstance(packet.envelope.message, TimeoutNow):
                self.world.network.delay(packet, (550 + ms % 500) * MS)
        link = leader.server, target.server
        self.world.network.cut.add(link)
        self.world.run(540 * MS)
        self.world.network.cut.discard(link)

    def coup(self, number: int, _: int = 0) -> None:
        """A server without contact to the leader starts an election just after all others
        restart."""
        self.part_from_leader(number)
        leader, other = self.world.leader(), self._server(number)
        if leader is None or leader is other or not other.up:
            return
        due_ns = self.world.due_ns(other)
        if due_ns is None:
            return
        self.world.run(max(0, due_ns - self.world.now_ns - 1))
        for server in self.world.up():
            if server not in (leader, other):
                server.crash()
                server.start()
        self.world.run(20 * MS)

    def sleep(self, ms: int, count: int) -> None:
        """The leader is paused, and gets a strong read as soon as it continues."""
        leader = self.world.leader()
        if leader is None:
            return
        leader.asleep = True
        self.world.run((300 + ms % 500) * MS)
        self.propose(0, count)
        self.world.run(5 * MS)
        leader.asleep = False
        self.count += 1
        leader.read(self.count)

    def change(self, number: int, mask: int) -> None:
        """A membership change, which the rules usually refuse.

        New voters are already members and have received part of the log. A server without a
        configuration does not vote, so a group that needs its vote could wait for ever.
        """
        server = self._leading(number)
        if not server:
            return
        progress = server.running.progress()
        known = [one for one in progress if progress[one].match_index] + [server.server]
        voters = sorted(one for one in known if mask >> one & 1)
        if len(voters) % 2 == 0:
            others = [one for one in sorted(known) if one not in voters]
            voters = [*voters, *others[:1]]
        learners = [one for one in self.world.servers if mask >> 8 >> one & 1]
        allowed(server.change, voters, [one for one in learners if one not in voters])

    def compact(self, number: int, keep: int) -> None:
        """A checkpoint is created, and the log before it is truncated, except for some records."""
        server = self._up(number)
        if server and server.at_rest:
            server.compact(server.applied_index, keep % 3)

    def offer(self, number: int, to: int) -> None:
        """A snapshot is sent. It may arrive much later, and more than once."""
        server = self._leading(number)
        if server and server.disk.checkpoint.index:
            self.snapshots.append((self._server(to).server, server.disk.checkpoint))

    def install(self, number: int, _: int = 0) -> None:
        """A snapshot arrives."""
        if self.snapshots:
            self._install(*self.snapshots[number % len(self.snapshots)])

    def _install(self, to: int, checkpoint: Checkpoint) -> None:
        server = self.world[to]
        if server.up and server.at_rest:
            server.install(checkpoint)

    # --- in the end

    def recover(self) -> None:
        """End all faults: the group must make progress, and all members must agree."""
        self.free()
        self.heal()
        for server in self.world.up():
            server.held = False
            server.work()
        self.world.start()
        asked = self._commit_something()
        end_ns = self.world.now_ns + LIVELY_NS
        while not self._all_have(asked):
            assert self.world.now_ns < end_ns, f"they do not catch up with {asked}"
            self._tend()
        self.world.monitor.nothing_is_lost()

    def _commit_something(self) -> int:
        end_ns = self.world.now_ns + LIVELY_NS
        body = b"the end"
        while True:
            assert self.world.now_ns < end_ns, "nothing is committed in a healed group"
            self._tend()
            leader = self.world.leader()
            if leader is None:
                continue
            self.propose(self.world.up().index(leader), 0)
            records = allowed(leader.propose, body) if leader.leads else None
            if not records:
                continue
            for _ in range(20):
                self._tend()
                if self.world.monitor.committed_index >= records[0].index:
                    return int(records[0].index)

    def _tend(self) -> None:
        """Let time pass, and send snapshots to members that need them."""
        self.world.run(100 * MS)
        for server in self.world.up():
            if not server.leads:
                continue
            for other, progress in server.running.progress().items():
                if progress.needs_snapshot:
                    server.compact(server.applied_index, 2)
                    self._install(other, server.disk.checkpoint)

    def _all_have(self, index: int) -> bool:
        leader = self.world.leader()
        if leader is None or leader.running.configuration.voters_before:
            return False
        members = leader.running.configuration
        return all(
            self.world[server].applied_index >= index
            for server in (*members.voters, *members.learners)
        )


def allowed(ask: Callable[..., object], *arguments: object) -> object:
    """The result of a call, None when it fails with an expected error."""
    try:
        return ask(*arguments)
    except TideError as error:
        if error.code not in EXPECTED or not error.detail:
            raise
        return None


ADMINISTRATIVE_REQUESTS = {
    "run": 12,
    "pause": 3,
    "tick": 6,
    "impatient": 4,
    "deliver": 25,
    "deliver_all": 12,
    "lose": 4,
    "double": 4,
    "delay": 3,
    "cut": 2,
    "part_from_leader": 3,
    "part": 3,
    "isolate_leader": 2,
    "heal": 6,
    "crash": 3,
    "crash_leader": 2,
    "restart": 4,
    "restart_all": 3,
    "restart_at_once": 3,
    "hold": 4,
    "duty": 10,
    "release": 6,
    "fill": 1,
    "free": 2,
    "propose": 20,
    "read": 5,
    "read_from_leader": 8,
    "read_index": 6,
    "transfer": 3,
    "transfer_late": 2,
    "coup": 1,
    "sleep": 1,
    "change": 3,
    "compact": 4,
    "offer": 3,
    "install": 4,
}
"""Every action, and its frequency in a walk."""

USUAL = {"run", "deliver_all", "heal", "restart_all", "release", "free", "propose", "read"}
"""The routine actions of a healthy group."""


def walk(seed: int, steps: int, make: Callable[[Begin], Core] = Member) -> Nemesis:
    """Run random actions, determined by the seed; the group must then recover."""
    dice = random.Random(seed)
    # Occasionally two election timeouts are equal, or one is the minimum.
    nemesis = Nemesis(make, lambda bound: dice.randrange(bound) * dice.randrange(3) // 2)
    nemesis.world.piece_records = dice.choice((1, 100))
    nemesis.begin(dice.randrange(1_000_000))
    # Each walk omits some actions, because runs with fewer faults make more progress.
    calm = dice.choice((1, 1, 4, 16))
    acts = {
        act: weight * (calm if act in USUAL else 1)
        for act, weight in ADMINISTRATIVE_REQUESTS.items()
        if dice.random() < 0.8
    }
    for act in dice.choices(list(acts), list(acts.values()), k=steps):
        getattr(nemesis, act)(dice.randrange(1 << 16), dice.randrange(1 << 16))
    nemesis.recover()
    return nemesis
