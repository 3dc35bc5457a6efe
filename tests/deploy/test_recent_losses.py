"""Commands that run right after the loss of metaservers, before the leader has noticed it."""

from types import SimpleNamespace

import pytest
import trio
from tidefs.deploy.admin.access.enrolment import lost_members
from tidefs.deploy.admin.recovery import census
from tidefs.deploy.terminal.exits import Failure
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.access import Access, ListAccess
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import Configuration, MemberStatus
from tidefs.fs.messages.recovery import GetLogEnd, LogEnd
from trio.testing import MockClock

HOSTS = {1: "leader", 2: "founder", 3: "invited"}
GROUP = Configuration([*HOSTS], [], [], [ServerAddress(*one, []) for one in HOSTS.items()], [])


class Leader:
    """Member 1. It has last heard the ``lost`` members at time 0. After 4 s it is ``later``."""

    def __init__(self, lost, later="leader"):
        self.lost, self.later = lost, later
        self.clock = MockClock(autojump_threshold=0)

    async def call(self, *arguments):
        if isinstance(arguments[-1], ListAccess):
            return SimpleNamespace(accesses=[Access(9, "invited", servers=[(METASERVER, 3)])])
        if isinstance(arguments[-1], GetLogEnd):
            return LogEnd(1, 1)
        now_ms = int(self.clock.current_time() * 1000)
        role = "leader" if now_ms < 4_000 else self.later
        if role == "silent":
            raise TideError(Code.TIMED_OUT)
        lag = [(one, 1, now_ms if one in self.lost else 30) for one in (2, 3) if role == "leader"]
        return MemberStatus("c", 1, "leader", 1, role, *[1] * 9, GROUP, lag)

    def run(self, work, *arguments):
        return trio.run(work, self, *arguments, clock=self.clock)


@pytest.mark.parametrize(
    ("lost", "later", "leads"),
    [
        ({2, 3}, "follower", False),
        ({2, 3}, "leader", True),
        ({2, 3}, "silent", True),
        ({2}, "follower", True),
    ],
)
def test_a_recovery_waits_for_a_leader_without_a_majority(monkeypatch, lost, later, leads):
    leader = Leader(lost, later)
    monkeypatch.setattr(census, "run_with_client", lambda settings, work: leader.run(work))
    assert [one.leads for one in census.find_running(None, ["leader"])] == [leads]


@pytest.mark.parametrize("server", [2, 3])
def test_an_invitation_replaces_a_member_that_was_just_lost(server):
    assert Leader({server}).run(lost_members, HOSTS[server]) == [server]


def test_an_invitation_replaces_no_running_member():
    assert Leader({3}).run(lost_members, "founder") == []
    with pytest.raises(Failure, match="is running"):
        Leader({2}).run(lost_members, "invited")
