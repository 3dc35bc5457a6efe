"""A main file and its companions end as two unmixed sets, or are applied together."""

import itertools

import pytest
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration import survey
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import Change
from tidefs.tests.client.conftest import FakeMeta
from tidefs.tests.client.reintegration.interference import LARGE
from tidefs.tests.client.reintegration.merge_table import play

DB, WAL = "/app.db", "/app.db-wal"
COPY = "/app (conflict, anna 2023-11-14).db"
WHOLE = LockRange(True, 0, 1 << 30, 1)


def edits(who, has_wal):
    """Return each edit of a file set, with the resulting contents by suffix."""
    old = {"": b"base", **({"-wal": b"wal0"} if has_wal else {})}
    return {
        "log": ([("put", WAL, who)], {**old, "-wal": who}),
        "both": ([("put", WAL, who), ("put", DB, who)], {"": who, "-wal": who}),
        "checkpoint": ([("put", WAL, who), ("put", DB, who), ("remove", WAL)], {"": who}),
    }


@pytest.mark.parametrize("has_wal", [False, True])
@pytest.mark.parametrize(
    ("ours", "theirs"), list(itertools.product(["log", "both", "checkpoint"], repeat=2))
)
async def test_two_sets(autojump_clock, two, has_wal, ours, theirs):
    (our_edit, our_set), (their_edit, their_set) = (
        edits(b"anna", has_wal)[ours],
        edits(b"bert", has_wal)[theirs],
    )
    async with two() as (anna, bert):
        await play(anna, [("put", DB, b"base"), *[("put", WAL, b"wal0")] * has_wal])
        await anna.leave()
        file = await anna.user.open((b"app.db",))
        await file.lock(1, WHOLE, wait=False, flock=False)
        await file.close()
        await play(anna, our_edit)
        await play(bert, their_edit)
        await anna.come_back()
        expected = {DB + suffix: data for suffix, data in their_set.items()}
        expected |= {COPY + suffix: data for suffix, data in our_set.items()}
        assert await bert.tree() == expected
        assert await anna.tree() == expected
        assert [(one.kind, one.path, one.ours) for one in anna.conflicts()] == [
            ("update/update", DB, COPY)
        ]


async def test_a_running_program_continues_with_its_own_set(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        main = await anna.user.open((b"app.db",))
        await main.lock(1, WHOLE, wait=False, flock=False)
        wal = await anna.user.create((b"app.db-wal",), 0o644)
        await wal.write(0, b"one")
        await bert.put(DB, b"bert")
        await anna.come_back()
        assert (await anna.look(DB)).inode != main.inode, "by this SQLite notices the move"
        await wal.write(3, b"two")
        await main.write(0, b"anna")
        theirs = await bert.user.open((b"app.db",))
        await theirs.lock(2, WHOLE, wait=False, flock=False)
        for file in (wal, main, theirs):
            await file.close()
        assert await bert.tree() == {DB: b"bert", COPY: b"anna", f"{COPY}-wal": b"onetwo"}
        assert len(anna.conflicts()) == 1


async def test_an_open_set_without_writes_is_forked_before_its_next_write(autojump_clock, two):
    async with two() as (anna, bert):
        await play(anna, [("put", DB, b"base"), ("put", WAL, b"wal0")])
        main, wal = [await anna.user.open((name,)) for name in (b"app.db", b"app.db-wal")]
        await main.lock(1, WHOLE, wait=False, flock=False)
        await anna.leave()
        await bert.put(DB, b"bert")
        await anna.come_back()
        theirs = await bert.user.open((b"app.db",))
        await theirs.lock(2, WHOLE, wait=False, flock=False)  # anna's lock has moved to the copy
        await wal.write(0, b"anna")
        for file in (wal, main, theirs):
            await file.close()
        assert await bert.tree() == {
            DB: b"bert",
            WAL: b"wal0",
            COPY: b"base",
            f"{COPY}-wal": b"anna",
        }


@pytest.mark.parametrize("is_locked", [True, False])
async def test_a_name_created_under_a_lock_is_a_companion(autojump_clock, two, is_locked):
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        main = await anna.user.open((b"app.db",))
        if is_locked:
            await main.lock(1, WHOLE, wait=False, flock=False)
        await anna.put(f"{DB}.log", b"anna")
        await main.close()
        await bert.put(DB, b"bert")
        await anna.come_back()
        ours = {COPY: b"base", f"{COPY}.log": b"anna"} if is_locked else {f"{DB}.log": b"anna"}
        assert await bert.tree() == {DB: b"bert", **ours}


async def test_removals_give_way_to_a_change_of_any_member(autojump_clock, two):
    async with two() as (anna, bert):
        await play(anna, [("put", DB, b"base"), ("put", WAL, b"wal0")])
        await anna.leave()
        await play(anna, [("remove", DB), ("remove", WAL)])
        await bert.put(WAL, b"bert")
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {DB: b"base", WAL: b"bert"}
        assert [one.kind for one in anna.conflicts()] == ["remove/update"]


async def test_a_set_that_others_removed_is_restored_completely(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        await anna.put(WAL, b"anna")
        await bert.remove(DB)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {DB: b"base", WAL: b"anna"}
        assert [one.kind for one in anna.conflicts()] == ["update/remove"]


async def test_a_set_changes_in_one_step(autojump_clock, two, monkeypatch):
    exchange, seen = FakeMeta.exchange, set()

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, Change):
            tables = self.cluster.state.tables
            names = [tables.names.resolve(1, name) for name in (b"app.db", b"app.db-wal")]
            seen.add(tuple(one and tables.inodes.require(one).size for one in names))
        return reply

    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        await play(anna, [("put", DB, LARGE), ("put", WAL, b"wal")])
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert seen == {(4, 0), (len(LARGE), 3)}
        assert await bert.tree() == {DB: LARGE, WAL: b"wal"}
        assert not anna.conflicts()


async def test_a_set_is_refused_as_a_whole(autojump_clock, two, is_refused):
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        await play(anna, [("put", WAL, b"wal"), ("put", DB, LARGE)])
        if await is_refused(anna, bert, {DB: b"base"}, bytes_max=5_000):
            assert {one.kind for one in anna.conflicts()} == {"refused"}


@pytest.mark.parametrize("listed_max", [0, 100], ids=["large directory", "small directory"])
@pytest.mark.parametrize(
    ("edit", "ours"),
    [
        ([("remove", DB)], {}),
        ([("put", DB, b"anna")], {COPY: b"anna"}),
        ([("put", "/new", b"anna"), ("move", "/new", DB)], {COPY: b"anna"}),
        ([("move", DB, "/moved")], {"/moved": b"base"}),
    ],
    ids=["removed", "written", "replaced", "moved"],
)
async def test_a_companion_that_only_the_servers_have(
    autojump_clock, two, monkeypatch, listed_max, edit, ours
):
    monkeypatch.setattr(survey, "LISTED_PER_QUESTION", listed_max)
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        await play(anna, edit)
        await bert.put(WAL, b"bert")
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {DB: b"base", WAL: b"bert", **ours}
        assert [one.path for one in anna.conflicts()] == [DB]


async def test_a_main_file_that_was_not_read_since_the_remount_is_copied(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.leave()
        await anna.put(WAL, b"anna")
        await anna.servers.log_writer.sync()
        await bert.put(WAL, b"bert")
        anna.kill()
        await anna.start()
        await anna.come_back()
        ours = {COPY: b"base", f"{COPY}-wal": b"anna"}
        assert await bert.tree() == {DB: b"base", WAL: b"bert", **ours}


async def test_a_companion_that_the_servers_already_have_is_no_conflict(autojump_clock, two):
    """After a power loss, a mount can send a file again that it has stored before."""
    async with two() as (anna, bert):
        await play(anna, [("put", DB, b"base"), ("put", WAL, b"wal0")])
        await anna.leave()
        file = await anna.user.open((b"app.db",))
        await file.lock(1, WHOLE, wait=False, flock=False)
        await file.close()
        await anna.put(WAL, b"same")
        await bert.put(WAL, b"same")
        await anna.come_back()
        assert await bert.tree() == await anna.tree() == {DB: b"base", WAL: b"same"}
        assert anna.conflicts() == []


@pytest.mark.parametrize("name_is_cached", [False, True])
@pytest.mark.parametrize("changed_by", ["nobody", "anna", "bert", "both"])
async def test_a_remote_companion_is_read_only_beside_the_remote_main_file(
    autojump_clock, two, changed_by, name_is_cached
):
    async with two() as (anna, bert):
        await anna.put(DB, b"base")
        await anna.tree()
        if name_is_cached:
            await bert.put(WAL, LARGE)
            await anna.look(WAL)
        anna.servers.connectivity.order = Order.WEAK
        anna.servers.connection.decide()
        anna.reintegration.is_suspended = True
        main = await anna.user.open((b"app.db",))
        await main.lock(1, WHOLE, wait=False, flock=False)
        if changed_by == "both":  # a file in the offline log is not compared with the servers
            await anna.chmod(DB, 0o640)
        if changed_by != "nobody":
            await (anna if changed_by == "anna" else bert).put(DB, b"next")
        await bert.put(WAL, b"bert")
        anna.vfs.core.metadata.forget([(await anna.look("/")).inode])  # as if evicted
        if changed_by == "nobody":
            assert (await anna.get(WAL)).startswith(b"bert")
        else:
            with pytest.raises(TideError) as refusal:
                await anna.get(WAL)
            assert refusal.value.code is (Code.NOT_CACHED if name_is_cached else Code.NO_ENTRY)
        await main.close()
        anna.reintegration.is_suspended = False
        await anna.come_back()
        assert (await anna.get(WAL)).startswith(b"bert")
