"""Owners' snapshot requests and schedules on a running leader: permissions, limits, problems."""

import itertools
import os

import pytest
import trio
from tidefs.deploy.admin.snapshots.lists import all_schedules, all_snapshots
from tidefs.fs.codec import pack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import XATTR_VALUE_MAX_BYTES
from tidefs.fs.messages import chunk, meta, volumes
from tidefs.fs.messages.base import Done
from tidefs.fs.messages.own_snapshots import (
    SNAPSHOTS_PER_USER_MAX,
    CreateOwnSnapshot,
    ListOwnSnapshots,
    ListSchedules,
    RemoveOwnSnapshot,
    SetOwnSchedule,
)
from tidefs.fs.messages.snapshots import CreateSnapshot, ListSnapshots, SetSchedule
from tidefs.metaserver.service import snapshot_owners, snapshot_schedule
from tidefs.tests.metaserver.live import FakeChunkserver, Metaserver, eventually, until
from tidefs.tests.metaserver.placing import refused
from tidefs.tests.metaserver.service.guarded import server  # noqa: F401 - a fixture
from tidefs.tests.patient_clock import PatientClock

USER, OTHER = 1000, 1001
HOUR_NS = 3_600 * 10**9
_numbers = itertools.count()


async def directory(client, uid, mode=0o755, parent=1, name=None):
    request = meta.MakeDirectory(parent, name or b"d%d" % next(_numbers), mode, uid, uid)
    return (await client.change(request)).attributes.inode


def create(inode, uid, name=b"one"):
    return CreateOwnSnapshot(inode, uid, name, os.urandom(16))


def changes(inode, uid):
    return (
        create(inode, uid),
        SetOwnSchedule(inode, uid, 1, 1),
        RemoveOwnSnapshot(inode, uid, b"one"),
    )


async def names(client, inode):
    return [one.snapshot.name for one in (await client.call(ListOwnSnapshots(inode))).snapshots]


async def problems(client):
    return [one for one in (await client.call(meta.GetStatus())).problems if "snapshot" in one]


class SetClock(PatientClock):
    """A wall clock that the test sets."""

    now_ns = 1_772_368_200 * 10**9  # 2026-03-01 12:30 UTC

    def wall_ns(self):
        return self.now_ns


class Timed(Metaserver):
    def __init__(self, directory, nursery):
        super().__init__(directory, nursery)
        self.clock = SetClock()

    def ports(self):
        return super().ports()._replace(clock=self.clock)


@pytest.fixture
async def timed(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(snapshot_schedule, "RUN_INTERVAL_S", 0.02)
    return await Timed(tmp_path, nursery).start()


# --- permissions


async def test_only_the_owner_and_root_change_snapshots(timed):
    client = await timed.client()
    inode = await directory(client, USER, 0o777)
    for request in changes(inode, OTHER):
        await refused(Code.NOT_PERMITTED, client.call(request))
    for request in (*changes(inode, USER), *changes(inode, 0)):
        await client.call(request)
    assert await names(client, inode) == [b"hourly-2026-03-01T12Z", b"daily-2026-03-01Z"]


@pytest.mark.parametrize("claimed", [0, USER, OTHER])
async def test_a_machine_of_one_user_cannot_claim_to_be_another(server, claimed):  # noqa: F811
    theirs, closed = [await directory(server.owner, OTHER, mode) for mode in (0o777, 0o711)]
    laptop = await server.reach("one user")
    for request in changes(theirs, claimed):
        await refused(Code.NOT_PERMITTED, laptop.call(request))
    assert await names(laptop, theirs) == []
    await refused(Code.ACCESS_DENIED, laptop.call(ListOwnSnapshots(closed)))


async def test_limited_machines_stay_within_their_access(server):  # noqa: F811
    inode = await directory(server.owner, USER)
    for column, code in (("read-only", Code.READ_ONLY), ("other volume", Code.STALE_HANDLE)):
        caller = await server.reach(column)
        for request in changes(inode, USER):
            await refused(code, caller.call(request))
    laptop = await server.reach("one user")
    for request in changes(inode, USER):
        await laptop.call(request)
    assert len(await names(laptop, inode)) == 2


async def test_limited_machine_cannot_choose_a_floor_or_a_schedule_nonce(server):  # noqa: F811
    inode = await directory(server.owner, USER)
    laptop = await server.reach("one user")
    for name in (b"daily-2020-01-01Z", b"sixteen-bytes-ok"):
        await refused(Code.INVALID, laptop.call(CreateOwnSnapshot(inode, USER, name, name)))
    for request in (CreateSnapshot(inode, b"one", floor=1 << 60), ListSchedules()):
        with pytest.raises(TideError):
            await laptop.call(request)
    assert await names(laptop, inode) == []


async def test_bad_values_are_refused(timed):
    client = await timed.client()
    inode, file = await directory(client, USER), await client.create("file")
    for request in (
        *(create(inode, USER, name) for name in (b"", b"a/b", b"x" * 256)),
        *(SetOwnSchedule(inode, 0, number, None) for number in (-1, 401, 1 << 63)),
        *(one for bad in (file, 0, -1, 1 << 54, 1 << 63) for one in changes(bad, 0)),
        ListOwnSnapshots(0),
        ListSchedules(-1),
    ):
        with pytest.raises(TideError) as raised:
            await client.call(request)
        assert raised.value.code is not Code.INTERNAL, request
    assert await client.call(ListSnapshots()) == await client.call(ListSnapshots(file))


async def test_pages_fit_into_an_extended_attribute(timed):
    client = await timed.client()
    wanted = [b"%0255d" % number for number in range(snapshot_owners.LISTED_AT_ONCE + 1)]
    for name in wanted:
        await client.call(create(1, 0, name))
    first = await client.call(ListOwnSnapshots(1))
    last = await client.call(ListOwnSnapshots(1, first.after))
    assert [one.snapshot.name for one in first.snapshots + last.snapshots] == wanted
    assert last.after == 0
    assert len(pack(first)) < XATTR_VALUE_MAX_BYTES * 3 // 4


# --- limits


async def test_the_limit_of_a_user_covers_all_directories_and_schedules(timed, nursery):
    client = await timed.client()
    first, second, theirs = [await directory(client, uid) for uid in (USER, USER, OTHER)]
    await client.call(SetOwnSchedule(first, USER, SNAPSHOTS_PER_USER_MAX - 2, None))
    outcomes = {}

    async def attempt(request):
        try:
            outcomes[request] = await client.call(request)
        except TideError as error:
            outcomes[request] = error.code

    for number in range(5):
        nursery.start_soon(attempt, create(second, USER, b"%d" % number))
    await until(lambda: len(outcomes) == 5)
    made = {request: one for request, one in outcomes.items() if one is not Code.OVER_QUOTA}
    assert len(made) == 2
    assert {request: await client.call(request) for request in made} == made  # repetitions
    error = await refused(Code.OVER_QUOTA, client.call(SetOwnSchedule(second, USER, None, 1)))
    assert "limit of 200" in error.detail
    await client.call(create(theirs, OTHER))
    await client.call(create(second, 0))
    await client.call(SetOwnSchedule(first, USER, 10, None))  # shortening works above the limit
    await client.call(create(second, USER, b"again"))


async def test_the_root_of_a_volume_has_one_limit_for_all_users(server, monkeypatch):  # noqa: F811
    monkeypatch.setattr(snapshot_owners, "SNAPSHOTS_PER_VOLUME_MAX", 2)
    tenant = await server.reach("other volume")
    (volume,) = (await tenant.call(volumes.ListVolumes())).volumes
    inodes = [await directory(tenant, uid, parent=volume.root) for uid in range(3)]
    await tenant.call(create(inodes[0], 0))
    await tenant.call(create(inodes[1], 1))
    await refused(Code.OVER_QUOTA, tenant.call(create(inodes[2], 0)))


# --- schedules


async def test_changing_one_count_retains_the_other_and_reports_deletions(timed):
    client = await timed.client()
    inode = await directory(client, USER)
    for _ in range(4):
        timed.clock.now_ns += HOUR_NS
        await client.call(SetOwnSchedule(inode, USER, 24, 7))
    before = await names(client, inode)
    done = await client.call(SetOwnSchedule(inode, USER, None, 14))
    assert (done.schedule.hourly, done.schedule.daily, done.deleted) == (24, 14, 0)
    assert await names(client, inode) == before
    assert (await client.call(SetOwnSchedule(inode, USER, 1, None))).deleted == 3
    assert await names(client, inode) == [b"daily-2026-03-01Z", b"hourly-2026-03-01T16Z"]


async def test_a_single_metaserver_continues_after_its_clock_was_ahead(timed):
    client = await timed.client()
    inode = await directory(client, USER)
    await client.call(SetOwnSchedule(inode, USER, 2, None))

    async def shows(*wanted):
        async def is_so():
            return [name[7:] for name in await names(client, inode)] == list(wanted)

        await eventually(is_so)

    timed.clock.now_ns += 365 * 24 * HOUR_NS
    await shows(b"2026-03-01T12Z", b"2027-03-01T12Z")
    timed.clock.now_ns -= (365 * 24 - 1) * HOUR_NS
    await shows(b"2026-03-01T12Z", b"2027-03-01T12Z", b"2026-03-01T13Z")
    timed.clock.now_ns += HOUR_NS
    await shows(b"2026-03-01T13Z", b"2026-03-01T14Z")


async def test_a_schedule_that_cannot_run_is_a_problem_until_it_runs(timed):
    client, chunkserver = await timed.client(), await FakeChunkserver(timed, 11).start()
    inode = await directory(client, USER, parent=await directory(client, 0, name=b"a"), name=b"b")
    await client.call(SetOwnSchedule(inode, USER, 1, None))
    chunkserver.failing.add(chunk.SetWriteFloor)
    timed.clock.now_ns += HOUR_NS
    done = await client.call(SetOwnSchedule(inode, USER, 1, None))
    assert "does not answer" in done.schedule.problem
    assert "start the chunkservers" in done.schedule.problem
    assert await problems(client) == [
        f"the snapshot schedule of /a/b cannot run: {done.schedule.problem.replace('; ', ': ')}"
    ]
    assert await names(client, inode) == [b"hourly-2026-03-01T12Z"]  # nothing has replaced it
    chunkserver.failing.clear()

    async def has_run():
        return not await problems(client)

    await eventually(has_run)
    assert await names(client, inode) == [b"hourly-2026-03-01T13Z"]


async def test_stalled_schedule_is_a_problem(timed, monkeypatch):
    monkeypatch.setattr(snapshot_schedule, "STALLED_AFTER_S", 0)
    monkeypatch.setattr(snapshot_owners, "FIRST_RUN_TIMEOUT_S", 0)
    client, chunkserver = await timed.client(), await FakeChunkserver(timed, 11).start()
    held = []
    chunkserver._answer = held.append
    assert (await client.call(SetOwnSchedule(1, 0, 1, None))).is_pending
    await until(lambda: held)
    assert "schedule of / cannot run: it has waited" in (await problems(client))[0]
    held[0].reply(Done())


async def test_a_limited_machine_learns_no_path_from_the_status(server):  # noqa: F811
    server.network.principal = None
    chunkserver = await FakeChunkserver(server, 11).start()
    chunkserver.failing.add(chunk.SetWriteFloor)
    inode = await directory(server.owner, 0, 0o700, name=b"private")
    await server.owner.call(SetOwnSchedule(inode, 0, 1, None))
    assert "/private" in (await problems(server.owner))[0]
    (told,) = await problems(await server.reach("one user"))
    assert "private" not in told


async def test_new_schedules_do_not_run_the_others_again(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(snapshot_schedule, "RUN_INTERVAL_S", 3_600)
    monkeypatch.setattr(snapshot_schedule, "SCHEDULES_AT_ONCE", 7)
    runs, due = [], snapshot_schedule.due
    monkeypatch.setattr(snapshot_schedule, "due", lambda *given: runs.append(1) or due(*given))
    client = await (await Timed(tmp_path, nursery).start()).client()
    for number in range(50):
        inode = await directory(client, 0, name=b"%d" % number)
        await client.change(SetSchedule(inode, 1, 0))
        await trio.lowlevel.checkpoint()

    async def all_have_run():
        return await names(client, inode)

    await eventually(all_have_run)
    assert len(runs) == 50
    assert [one.path for one in await all_schedules(client)] == [f"/{n}" for n in range(50)]
    assert len(await all_snapshots(client)) == 50
