"""File timestamps when the clocks of the metaservers disagree."""

import pytest
from tidefs.fs.messages import meta, raft
from tidefs.metaserver.replication.clocks import Clocks, ahead_or_behind
from tidefs.metaserver.service import group_status

from ..group_live import LiveGroup, SetClock
from ..live import eventually

SECOND = 10**9
YEAR = 365 * 86_400 * SECOND
FAR = 11 * SECOND


@pytest.mark.parametrize(
    ("offsets", "errors"),
    [
        ({1: 0}, (0,)),
        ({1: 0, 2: 5, 3: -5}, (0, 0, 0)),
        ({1: YEAR, 2: 0, 3: 1}, (YEAR - 1, 0, 0)),
        ({1: 0, 2: -YEAR, 3: 0}, (0, -YEAR, 0)),
        ({1: 0, 2: 0}, (0, 0, None)),
        ({1: 0, 2: FAR}, (None, None, None)),
        ({1: 0}, (None, None, None)),
        ({1: 0, 2: FAR, 3: 2 * FAR}, (None, None, None)),
        ({1: YEAR, 2: 0, 3: 1, 4: YEAR, 5: 2}, (YEAR - 2, 0, 0, YEAR - 2, 0)),
        ({1: YEAR, 2: 0, 3: 1, 4: YEAR}, (None,) * 5),
        ({1: 0, 2: 0, 9: YEAR}, (0, 0, None)),
    ],
)
def test_majority_determines_the_correct_time(offsets, errors):
    """There is one voter per item of ``errors``. Server 9 is a learner."""
    voters = range(1, len(errors) + 1)
    clocks = Clocks(voters, offsets)
    assert tuple(clocks.error_ns(server) for server in voters) == errors


def test_clock_offset_is_formatted():
    assert ahead_or_behind(12 * YEAR) == "4,380 days ahead of"
    assert ahead_or_behind(-3_600 * SECOND) == "60 minutes behind"
    assert ahead_or_behind(FAR) == "11 seconds ahead of"


async def error_of(client, name):
    """Return the error of a new file's timestamp, in seconds."""
    inode = await client.create(name)
    found = await client.call(meta.GetAttributes(inode))
    return round((found.attributes.ctime_ns - SetClock().wall_ns()) / SECOND)


async def clock_problems(group):
    found = (await group.ask_leader(meta.GetStatus())).problems
    return [sentence for sentence in found if "clock" in sentence]


async def test_leader_with_a_wrong_clock_gives_files_the_correct_time(tmp_path, nursery, caplog):
    group = await LiveGroup(tmp_path, nursery, 3).start()
    client = await group.client()
    leader = await group.leader()
    leader.clock.ahead_ns = 12 * YEAR

    async def has_heard_both():
        return any("the clock of" in one for one in await clock_problems(group))

    await eventually(has_heard_both)  # two different clocks give no majority
    assert await clock_problems(group) == [
        f"the clock of metaserver {leader.server:016x} on here is 4,380 days ahead of the others':"
        " set it, for instance with timedatectl"
    ]
    assert await error_of(client, "a") == 0
    assert await group.leader() is leader
    warnings = [one for one in caplog.messages if "clock of this machine" in one]
    assert warnings == [
        "the clock of this machine is 4,380 days ahead of those of the other metaservers. File"
        " timestamps use the time of the majority; set the clock, for instance with timedatectl"
    ]
    leader.clock.ahead_ns = 0
    assert await error_of(client, "b") == 0
    assert await clock_problems(group) == []


async def test_clock_of_a_stopped_member_still_counts_towards_the_majority(tmp_path, nursery):
    """One of the two remaining members has a wrong clock and is the leader."""
    group = await LiveGroup(tmp_path, nursery, 3).start()
    client = await group.client()
    before = await group.leader()
    wrong, _ = group.others(before)
    wrong.clock.ahead_ns = -12 * YEAR
    await eventually(lambda: _any_problem(group))
    await before.stop()
    while await group.leader() is not wrong:
        await group.ask_leader(raft.TransferLeadership(wrong.server))
    assert await error_of(client, "a") == 0


async def _any_problem(group):
    return bool(await clock_problems(group))


async def test_clocks_that_all_differ(tmp_path, nursery):
    """The correct clock cannot be determined, so the leader's clock is used."""
    group = await LiveGroup(tmp_path, nursery, 3).start()
    leader = await group.leader()
    leader.clock.ahead_ns = YEAR
    group.others(leader)[0].clock.ahead_ns = -YEAR

    async def told():
        return any("are 730 days apart" in one for one in await clock_problems(group))

    await eventually(told)
    assert await error_of(await group.client(), "a") == YEAR // SECOND


async def test_stopped_member_is_detected_after_a_suspend(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(group_status, "DOWN_AFTER_NS", SECOND // 5)
    group = LiveGroup(tmp_path, nursery, 3)
    for member in group.members.values():
        member.clock.slept_ns = 3_600 * SECOND
    await group.start()
    leader = await group.leader()
    stopped, _ = group.others(leader)
    assert all(0 <= ms < 5_000 for _, _, ms in (await leader.status()).lag)
    await stopped.stop()

    async def told():
        found = (await group.ask_leader(meta.GetStatus())).problems
        return any(f"{stopped.server:016x} on here is down" in one for one in found)

    await eventually(told)
