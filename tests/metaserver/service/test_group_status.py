"""The group in the status: the states of the members, and the alerts about them."""

from tidefs.metaserver.raft.contract import FollowerProgress
from tidefs.metaserver.replication.clocks import Clocks
from tidefs.metaserver.service.group_status import FAR_BEHIND_ENTRIES, GroupView

from ..replication.configurations import group

SECOND = 10**9
NOW = 1_000 * SECOND
DAY_S = 86_400


def view(configuration, progress, *, led_since_s=500, ahead_s=()):
    """``ahead_s`` holds the clock offset of each member that has reported its time."""
    clocks = Clocks(configuration.voters, {n: s * SECOND for n, s in dict(ahead_s).items()})
    led_since_ns = NOW - led_since_s * SECOND
    return GroupView(1, configuration, progress, 100_000, led_since_ns, NOW, clocks)


def problems(found):
    return [alert.sentence() for alert in found.alerts()]


def member(match=100_000, *, silent_s=0, needs_snapshot=False):
    return FollowerProgress(match, match + 1, needs_snapshot, NOW - silent_s * SECOND)


def test_healthy_group_has_no_problems():
    found = view(group(1, 2, 3), {2: member(), 3: member()})
    assert [found.state_of(server) for server in found.members()] == [
        "leader",
        "follower",
        "follower",
    ]
    assert problems(found) == []


def test_a_group_of_one_has_no_problems():
    assert problems(view(group(1), {})) == []


def test_one_of_three_is_down():
    found = view(group(1, 2, 3), {2: member(), 3: member(silent_s=30)})
    assert found.state_of(3) == "down"
    down, last = problems(found)
    assert "metaserver 0000000000000003 on host3 is down" in down
    assert "30 s" in down
    assert "2 of 3 metaservers are up: if one more goes down" in last


def test_one_of_five_is_down():
    others = {2: member(), 3: member(), 4: member(), 5: FollowerProgress(0, 1, False, 0)}
    found = view(group(1, 2, 3, 4, 5), others)
    assert len(problems(found)) == 1
    assert "for 500 s" in problems(found)[0]


def test_new_leader_gives_members_time_to_respond():
    silent = FollowerProgress(0, 1, False, 0)
    found = view(group(1, 2, 3), {2: silent, 3: silent}, led_since_s=1)
    assert found.state_of(2) == "follower"
    assert problems(found) == []


def test_lagging_members_are_reported():
    others = {2: member(100_000 - FAR_BEHIND_ENTRIES - 1), 3: member(0, needs_snapshot=True)}
    behind, snapshot = problems(view(group(1, 2, 3), others))
    assert f"{FAR_BEHIND_ENTRIES + 1} entries behind" in behind
    assert "being sent a checkpoint" in snapshot


def test_a_spare_is_no_problem_and_no_risk_for_the_majority():
    def findings(spare):
        found = view(group(1, 2, 3, learners=[9]), {2: member(), 3: member(), 9: spare})
        return found.state_of(9), [(alert.name, alert.severity) for alert in found.alerts()]

    assert findings(member()) == ("spare", [])
    assert findings(member(0, needs_snapshot=True)) == ("spare", [("METASERVER_BEHIND", "notice")])
    assert findings(member(silent_s=30)) == ("down", [("METASERVER_DOWN", "warning")])


def test_wrong_clock_is_reported():
    others = {2: member(), 3: member()}
    found = view(group(1, 2, 3), others, ahead_s={1: 0, 2: 3 * DAY_S, 3: 5})
    assert problems(found) == [
        "the clock of metaserver 0000000000000002 on host2 is 3 days ahead of the others': set it,"
        " for instance with timedatectl"
    ]
    (sentence,) = problems(view(group(1, 2, 3), others, ahead_s={1: -7_200, 2: 0, 3: 0}))
    assert "0000000000000001 on host1 is 2 hours behind the others': set it" in sentence


def test_clock_of_a_member_that_is_down_is_not_reported():
    others = {2: member(), 3: member(silent_s=30)}
    found = view(group(1, 2, 3), others, ahead_s={1: 0, 2: 0, 3: DAY_S})
    assert not [sentence for sentence in problems(found) if "clock" in sentence]


def test_clocks_without_a_majority():
    others = {2: member(), 3: member()}
    (sentence,) = problems(view(group(1, 2, 3), others, ahead_s={1: 0, 2: 90}))
    assert sentence.startswith(
        "the clocks of the metaservers are 90 seconds apart, and no majority"
    )
