"""A new member becomes a voter only when it has all entries committed before it joined."""

import pytest
import trio
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import ChangeMembers, Configuration
from tidefs.fs.ports.clock import RealClock, elapsed_ns
from tidefs.metaserver.raft.contract import FollowerProgress
from tidefs.metaserver.replication.member_health import NEAR_ENTRIES, MemberHealth
from tidefs.metaserver.state.tables.goal import Goal
from tidefs.metaserver.steering.observation import Observation
from tidefs.metaserver.steering.planner import next_steps
from tidefs.metaserver.steering.steps import AwaitMembers

LAST = 7
"""A log that is much shorter than NEAR_ENTRIES."""


def places(*servers):
    return [ServerAddress(server, f"m{server}", [f"tcp:m{server}:1"]) for server in servers]


class FakeCore:
    """The core of the leader of a three-member group in which one member is lost."""

    leader = 1

    def __init__(self, clock):
        self._clock = clock
        self.configuration = Configuration([1, 2, 3], [], [4], places(1, 2, 3, 4), [])
        self.commit_index, self.next_index = LAST, LAST + 1
        self.match = {2: LAST, 4: 0}

    def progress(self):
        heard_ns = elapsed_ns(self._clock)
        return {
            server: FollowerProgress(match, match + 1, False, heard_ns)
            for server, match in self.match.items()
        }


@pytest.mark.parametrize("grown", [0, NEAR_ENTRIES])
async def test_empty_member_gets_no_vote_however_short_the_log(grown, autojump_clock):
    clock = RealClock()
    core = FakeCore(clock)
    health = MemberHealth(core, clock, steady_ms=0, dead_ms=0)
    sites = {member.server: member.host for member in core.configuration.places}

    def steps():
        seen = Observation(core.configuration, health.update(()), sites, {}, [], 1, 1, (), 0, False)
        return [due.step for due in next_steps(Goal(change=ChangeMembers(places(4), [3])), seen)]

    core.next_index += grown
    for match in (0, LAST - 1):
        core.match[4] = match
        await trio.sleep(1)
        assert steps() == [AwaitMembers([4])]
    core.match[4] = LAST
    assert steps()[0].voters == [1, 2, 4]
