"""The time without a leader after a crash: Figure 16 of the Raft paper, simulated.

    python tests/bench/election_times.py [--plain] [--trials 1000] [--seed 1] [--range 12-24 ...]

The paper (section 9.3) uses five servers with a broadcast time of about 15 ms. The leader sends a
heartbeat to all followers simultaneously, and crashes at a random time within the heartbeat
interval (half the minimum election timeout). The logs differ in length, so some servers cannot be
elected. The figure shows the time until a new leader is elected:

- Upper graph: without randomness (150-150 ms), repeated split votes make elections take over 10 s.
  A range of 5 ms reduces the median to 287 ms, and 50 ms reduces the worst of 1,000 trials to 513
  ms.
- Lower graph: shorter timeouts are faster, down to 12-24 ms (mean 35 ms, worst 152 ms), which is
  close to the broadcast time.

This script repeats the experiment with the pure core in virtual time. A message takes 7 to 8 ms (a
round trip 15 ms), and a sync takes no time. The core differs from the paper's algorithm in three
ways: it uses pre-vote; a leader steps down if no majority responds within the minimum timeout
(check-quorum); and a member refuses votes shortly after a message from a leader. These features
have no switch, so ``--plain`` removes them from the source, as the mutation tests do.

Results for seed 1 (median / worst, in ms):

    timeout   --plain         with pre-vote
    150-150   no leader       160 / 803
    150-155   1,236 / 9,428   153 / 498
    150-175   170 / 955
    150-200   164 / 817       166 / 391
    150-300                   197 / 442
    25-50                     65 / 133
    12-24     68 / 285        no stable leader

The plain results have the shape of the paper's. Narrow ranges are worse, because other members
become candidates during the 7 ms that a vote request is in flight; the paper's 15 ms may have been
mostly syncs (``--latency 0.5-1.5`` gives 121 ms for 150-155). With pre-vote, a failed round costs a
round trip instead of a timeout, so little randomness is needed. However, 12-24 is unusable, because
a majority cannot respond in less than a round trip.
"""

import argparse
import math
import random
import statistics
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

from tidefs.fs.messages.raft import Append
from tidefs.metaserver.raft.contract import Begin, Core, Envelope, HardState, Record, Timing
from tidefs.metaserver.raft.core import Member
from tidefs.tests.metaserver.raft.harness import MS, Server, World
from tidefs.tests.metaserver.raft.monitor import Silent
from tidefs.tests.metaserver.raft.mutants import Mutation, mutant

UPPER = ("150-150", "150-151", "150-155", "150-175", "150-200", "150-300")
LOWER = ("12-24", "25-50", "50-100", "100-200", "150-300")
SERVERS = (1, 2, 3, 4, 5)
LEADER = 5
LATENCY_MS = "7-8"
GIVE_UP_MS = 10_000
HOPELESS_WIDTH_MS = 1
HOPELESS_TRIALS = 100
"""Trials with almost no randomness are slow, so fewer are run, as in the paper."""

PLAIN = (
    Mutation(
        "election",
        "        state.role = Role.PRE_CANDIDATE\n",
        "        self.start(transfer=False)\n        return\n",
    ),
    Mutation("heartbeats", "        if late_ns < 0:\n", "        if True:\n"),
    Mutation(
        "heartbeats",
        "return min(self.due_ns, quorum_ns + self._timeout_ns)",
        "return self.due_ns",
    ),
    Mutation(
        "election_timer",
        "return now_ns - self._heard_ns < self._timing.election_min_ns",
        "return False",
    ),
)
"""Removes pre-vote, check-quorum, and the refusal of votes while a leader is active."""


class Between(NamedTuple):
    """The range of a uniform distribution."""

    least_ms: float
    most_ms: float

    @classmethod
    def parse(cls, said: str) -> "Between":
        """Parse a range such as ``7-8`` or ``0.5-1``."""
        least, _, most = said.partition("-")
        return cls(float(least), float(most))


class TimeOuts(NamedTuple):
    """The range of uniformly distributed election timeouts."""

    least_ms: int
    most_ms: int

    def __str__(self) -> str:
        return f"{self.least_ms}-{self.most_ms}"


class Setting(NamedTuple):
    """The core under test, and the network latency."""

    make: Callable[[Begin], Core]
    latency: Between


def time_outs(said: str) -> TimeOuts:
    """Parse a range such as ``150-300``."""
    least, _, most = said.partition("-")
    found = TimeOuts(int(least), int(most))
    if not 0 < found.least_ms <= found.most_ms <= 2 * found.least_ms:
        raise argparse.ArgumentTypeError(f"{said}: from N to at most 2 N milliseconds")
    return found


def group(wanted: TimeOuts, dice: random.Random, setting: Setting) -> World:
    """Five members whose logs always differ in length; the last member has the longest."""
    least_ns, width_ns = wanted.least_ms * MS, (wanted.most_ms - wanted.least_ms) * MS
    timing = Timing(least_ns // 2, least_ns, drift_parts=100, drift_ns=1)
    fast_ns, slow_ns = (int(ms * MS) for ms in setting.latency)
    world = World(
        SERVERS,
        make=setting.make,
        timing=timing,
        monitor=Silent(),
        latency_ns=lambda: dice.randint(fast_ns, slow_ns),
    )
    world.network.loses = makes_logs_equal
    for server in world.servers.values():
        server.below = lambda bound: dice.randint(0, min(width_ns, bound - 1))
        server.disk.hard_state = HardState(1, 0)
        server.disk.write([Record(1, index + 1, b"x") for index in range(server.server)])
    return world.start()


def makes_logs_equal(envelope: Envelope) -> bool:
    """Select Appends to be dropped, so that some followers cannot be elected, as in the paper."""
    return isinstance(envelope.message, Append)


def trial(wanted: TimeOuts, dice: random.Random, setting: Setting) -> float:
    """Milliseconds from the crash to the next leader; NaN if the leader stepped down first."""
    world = group(wanted, dice, setting)
    leader = world[LEADER]
    elect(world, leader)
    # Reach a steady state. The last heartbeat is sent to all followers simultaneously.
    for _ in range(3):
        heartbeat_ns = world.due_ns(leader)
        assert heartbeat_ns is not None
        world.run(heartbeat_ns - world.now_ns)
    world.run(dice.randint(0, wanted.least_ms * MS // 2 - 1))
    if not leader.leads:
        return math.nan
    crashed_ns = world.now_ns
    leader.crash()
    world.run(GIVE_UP_MS * MS, lambda: world.leader() is not None)
    return (world.now_ns - crashed_ns) / MS


def elect(world: World, leader: Server) -> None:
    """Elect ``leader``: expire only its timer, and deliver its messages before other ticks."""
    world.now_ns = world.due_ns(leader) or 0
    leader.tick()
    while (packet := world.network.first()) and (not leader.leads or world.network.flying(LEADER)):
        world.now_ns = max(world.now_ns, packet.due_ns)
        world.deliver(packet)
    assert leader.leads, "the member with the longest log must be elected"


def row(wanted: TimeOuts, trials: int, seed: int, setting: Setting) -> str:
    """Run the trials for one range, and return the table row."""
    hopeless = wanted.most_ms - wanted.least_ms <= HOPELESS_WIDTH_MS
    count = min(trials, HOPELESS_TRIALS) if hopeless else trials
    dice = random.Random(f"{seed} {wanted}")
    took = sorted(trial(wanted, dice, setting) for _ in range(count))
    if any(math.isnan(ms) for ms in took):
        return f"| {wanted} | no majority responds in time | | | | | {count} |\n"
    cells = [took[count // 10], statistics.median(took), took[count * 9 // 10], took[-1]]
    never = sum(ms >= GIVE_UP_MS for ms in took)
    figures = " | ".join("> 10,000" if ms >= GIVE_UP_MS else f"{ms:,.0f}" for ms in cells)
    return f"| {wanted} | {figures} | {never} | {count} |\n"


def table(title: str, ranges: Sequence[TimeOuts], trials: int, seed: int, setting: Setting) -> None:
    """Print one of the figure's two graphs, a line for each range."""
    sys.stdout.write(f"\n{title}\n\n")
    sys.stdout.write("| timeout ms | p10 ms | median ms | p90 ms | max ms | never | trials |\n")
    sys.stdout.write("|---|---:|---:|---:|---:|---:|---:|\n")
    for wanted in ranges:
        sys.stdout.write(row(wanted, trials, seed, setting))
        sys.stdout.flush()


def main() -> None:
    """Print both graphs, or the requested ranges."""
    assert __doc__
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=1000, help="trials per range (default 1000)")
    parser.add_argument("--seed", type=int, default=1, help="equal seeds give equal tables")
    parser.add_argument("--range", action="append", metavar="A-B", help="milliseconds; repeatable")
    parser.add_argument(
        "--plain", action="store_true", help="without pre-vote and check-quorum, as in the paper"
    )
    parser.add_argument("--latency", default=LATENCY_MS, help="one-way latency, ms (default 7-8)")
    options = parser.parse_args()
    make = mutant("plain", *PLAIN) if options.plain else Member
    setting = Setting(make, Between.parse(options.latency))
    graphs = {"Randomness": UPPER, "Shorter timeouts": LOWER}
    if options.range:
        graphs = {"Time without a leader": options.range}
    for title, ranges in graphs.items():
        table(title, [time_outs(said) for said in ranges], options.trials, options.seed, setting)


if __name__ == "__main__":
    main()
