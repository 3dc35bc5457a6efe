"""A leader whose disk is full or nearly full hands over to a member with free space."""

import itertools

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import GetStatus, Unlink
from tidefs.fs.ports.disk import DiskSpace
from tidefs.metaserver.replication import handover
from tidefs.metaserver.replication.handover import choose_successor

from ..group_live import LiveGroup
from ..live import eventually

RESERVE_BYTES = 32 * 2**20


@pytest.fixture
async def group(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(handover, "SPACE_CHECK_MS", 10)
    return await LiveGroup(tmp_path, nursery, 3).start()


def leave(member, free_bytes):
    """Leave ``free_bytes`` free on the member's disk."""
    member.disk.reserved_bytes += member.disk.space().free_bytes - free_bytes


@pytest.mark.parametrize("free_bytes", [RESERVE_BYTES * 3 // 2, RESERVE_BYTES // 2, 0])
async def test_leader_without_space_hands_over_to_a_member_with_space(group, free_bytes):
    client = await group.client()
    await client.create("before")
    leader = await group.leader()
    leave(leader, free_bytes)

    async def handed_over():
        return await group.leader() is not leader

    await eventually(handed_over)
    await client.create("after")
    assert await client.names() == {"before", "after"}


async def test_changes_are_refused_but_reads_work_if_no_member_has_space(group):
    client = await group.client()
    await client.create("file")
    for member in group.up():
        leave(member, RESERVE_BYTES // 3)

    names = (f"more-{number}" for number in itertools.count())

    async def refused():
        try:
            await client.create(next(names))
        except TideError as error:
            return error.code is Code.NO_SPACE
        return False

    await eventually(refused)
    assert "file" in await client.names()
    leave(group.up()[0], 10 * RESERVE_BYTES)

    async def possible():
        return not await refused()

    await eventually(possible)


async def test_each_member_reports_its_free_space(group):
    follower = group.others(await group.leader())[0]
    leave(follower, RESERVE_BYTES - 7)

    async def told():
        return (await follower.status()).spare_bytes == -7

    await eventually(told)


@pytest.mark.parametrize(
    ("free", "others", "expected"),
    [
        (200, {2: 500, 3: 900}, 0),  # twice the reserve is enough
        (199, {2: 500, 3: 900}, 3),
        (199, {2: 199}, 0),  # barely better: the leadership would soon return
        (199, {2: 200}, 2),
        (20, {2: 21, 3: 0}, 2),
        (20, {2: 20, 3: -1}, 0),
        (0, {2: 0}, 0),  # better, but that member would also refuse changes
        (0, {}, 0),
    ],
)
def test_successor_is_chosen_by_free_space(free, others, expected):
    own = DiskSpace(2_000, free)
    assert own.reserve_bytes == 100
    assert choose_successor(own, others) == expected


async def test_status_reports_that_no_checkpoint_fits(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 1, checkpoint_entries=20).start()
    client = await group.client()
    for number in range(30):
        await client.create(f"file-{number}")
    (member,) = group.up()
    leave(member, RESERVE_BYTES // 2 + 1_000)
    for number in range(30):
        await client.change(Unlink(1, b"file-%d" % number))

    async def said():
        status = await member.ask(GetStatus())
        return any("no checkpoint of the metadata can be made" in one for one in status.problems)

    await eventually(said)
    assert any(
        "holds no second checkpoint" in note for note in (await member.ask(GetStatus())).notes
    )


async def test_change_waits_for_the_handover_if_the_disk_fills_at_once(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 3).start()
    client = await group.client()
    await client.create("before")
    leader = await group.leader()
    leave(leader, RESERVE_BYTES // 4)
    names = {"before"}

    async def handed_over():
        names.add(name := f"file-{len(names)}")
        await client.create(name)
        return await group.leader() is not leader

    await eventually(handed_over)
    assert await client.names() == names
