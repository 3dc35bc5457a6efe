"""A connected mount's data is applied exactly once, despite lost replies and other appenders."""

import os

import pytest
import trio
from tidefs.client.coda.contents import switch
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.wholefile import upload
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import WRITE_BEHIND_AGE_MS
from tidefs.metaserver.state.tables import sessions
from tidefs.tests.client.wholefile.link_scenes import writing_back
from tidefs.tests.sim.harness.checkers.disconnection import conflicts_of, met_servers
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.harness.user import User, settled
from tidefs.tests.sim.scenes.lost_replies import (
    DOCUMENT,
    all_contents,
    laptop_and_office,
    unanswered,
)

APPEND = os.O_WRONLY | os.O_APPEND


async def written(user, data, flags=APPEND):
    file = await user.open(DOCUMENT, flags)
    await file.write(0, data)
    return file


async def write(user, data, flags=APPEND):
    await (await written(user, data, flags)).close()


async def check(stage, office, content):
    laptop = User(stage.cluster.mounts["laptop"].vfs, ())
    assert await all_contents(office) == await all_contents(laptop) == [content]
    assert not conflicts_of(stage.cluster, "laptop")


@pytest.mark.parametrize("later", [b"", b"later\n"])
@pytest.mark.parametrize("theirs", [b"", b"2\n"])
@pytest.mark.parametrize("arrives", [True, False])
def test_the_link_breaks_during_an_append(arrives, theirs, later):
    """The other client appends the same line, which must not be taken for the local one."""

    async def scene(stage):
        laptop, office = await laptop_and_office(stage, b"old\n")
        file = await written(laptop, b"3\n")
        if theirs:
            await write(office, theirs)
        async with unanswered(stage, file.close, "Commit", arrives=arrives):
            await write(office, b"3\n")
            if later:
                await write(laptop, later)
        await check(stage, office, b"old\n" + theirs + b"3\n3\n" + later)

    play(scene)


@pytest.mark.parametrize("arrives", [True, False])
@pytest.mark.parametrize("theirs", [b"", b"\2"])
def test_a_binary_append_in_doubt_does_not_conflict_with_itself(arrives, theirs):
    """The append lock has put an append that has arrived behind the other one."""

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await written(laptop, b"\0")
        if theirs:
            await write(office, theirs)
        async with unanswered(stage, file.close, "Commit", arrives=arrives):
            await write(laptop, b"\1")
        if arrives or not theirs:
            await check(stage, office, b"old" + theirs + b"\0\1")
        else:
            assert await all_contents(office) == [b"old\2", b"old\0\1"]

    play(scene)


def test_the_rest_of_a_line_does_not_follow_another_append():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage, b"old\n")
        file = await written(laptop, b"ab")
        await write(office, b"1\n")
        async with unanswered(stage, file.close, "Commit"):
            await write(office, b"2\n")
            await write(laptop, b"c\n")
        assert await all_contents(office) == [b"old\n1\nab2\n", b"old\nabc\n"]

    play(scene)


@pytest.mark.parametrize("size", [4, switch.LOGGED_APPEND_MAX_BYTES])
@pytest.mark.parametrize(
    ("end", "ours", "theirs", "merges"),
    [
        (b"\n", b"1\n", b"2\n", True),
        (b"\n", b"\0", b"2\n", False),
        (b"\n", b"1\n", b"\0\n", False),
        (b".", b"1\n", b"2\n", False),
    ],
)
def test_offline_appends_to_a_file_that_stays_open(size, end, ours, theirs, merges):
    async def scene(stage):
        old = end.rjust(size)
        laptop, office = await laptop_and_office(stage, old)
        order = stage.cluster.mounts["laptop"].disconnection.order
        order(Order.DISCONNECT)
        file = await written(laptop, ours)
        await write(office, theirs)
        order(Order.NONE)
        await met_servers(stage.cluster, "laptop")
        await file.close()
        await met_servers(stage.cluster, "laptop")
        added = [content.removeprefix(old) for content in await all_contents(office)]
        assert added == ([theirs + ours] if merges else [theirs, ours])

    play(scene)


def test_lines_merge_while_the_local_appender_goes_on():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage, b"old\n")
        parts = stage.cluster.mounts["laptop"].disconnection
        parts.order(Order.DISCONNECT)
        await write(laptop, b"1\n")
        await write(office, b"2\n")
        file, count = await written(laptop, b"1\n"), 2
        parts.order(Order.NONE)
        while parts.local.log:
            await file.write(0, b"1\n")
            count += 1
            await trio.sleep(0.0002)
        await file.close()
        await met_servers(stage.cluster, "laptop")
        await check(stage, office, b"old\n2\n" + count * b"1\n")

    play(scene)


@pytest.mark.parametrize("theirs", [b"", b"2"])
def test_the_rest_of_a_partly_committed_append_follows(monkeypatch, theirs):
    monkeypatch.setattr(upload, "MERGED_MAX_BYTES", 2)

    async def wait_space(file, size):
        await trio.sleep(3 * WRITE_BEHIND_AGE_MS / 1000)

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await written(laptop, b"abcd")
        if theirs:
            await write(office, theirs)
        writer = laptop.vfs.core.writer
        writer.has_space = lambda file, size: False
        writer.wait_space = wait_space
        async with unanswered(stage, file.close, "Commit"):
            assert await all_contents(office) == [b"old" + theirs + b"ab"]
        await check(stage, office, b"old" + theirs + b"abcd")

    play(scene)


@pytest.mark.parametrize("arrives", [True, False])
def test_the_mount_is_killed_while_it_sends_what_was_appended_offline(monkeypatch, arrives):
    monkeypatch.setattr(switch, "LOGGED_APPEND_MAX_BYTES", 0)

    async def scene(stage):
        laptop, office = await laptop_and_office(stage, b"old\n")
        order = stage.cluster.mounts["laptop"].disconnection.order
        order(Order.DISCONNECT)
        file = await written(laptop, b"3\n")
        await write(office, b"2\n")

        async def connect():
            order(Order.NONE)
            await met_servers(stage.cluster, "laptop")
            await file.close()

        async with unanswered(stage, connect, "Commit", arrives=arrives, is_killed=True):
            await write(office, b"4\n")
        await check(stage, office, b"old\n2\n3\n4\n" if arrives else b"old\n2\n4\n3\n")

    play(scene)


@pytest.mark.parametrize("is_killed", [True, False])
def test_a_save_that_has_arrived_does_not_conflict_with_a_later_one(is_killed):
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await written(laptop, b"new", os.O_RDWR)
        await file.fsync()
        async with unanswered(stage, file.close, "Publish", is_killed=is_killed):
            await write(office, b"theirs", os.O_RDWR)
        await check(stage, office, b"theirs")

    play(scene, syncs_locally=True)


def test_an_upload_moves_to_the_background_and_its_slot_is_reused():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await written(laptop, b"3")
        await write(office, b"2")
        client = stage.cluster.mounts["laptop"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(file.close)
            await stage.seen("laptop>m1", "Commit#")
            with stage.kept_back("m1", "laptop"):
                session = client.meta.session
                client.disconnection.servers.log_writer.send_in_background()
                await trio.sleep(0.5)
        await write(office, b"4")
        await met_servers(stage.cluster, "laptop")
        await check(stage, office, b"old234")
        assert client.meta.session == session

    play(scene)


def test_an_interrupted_fsync_does_not_repeat_its_append():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await written(laptop, b"3")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(file.fsync)
            await stage.seen("laptop>m1", "Commit#")
            nursery.cancel_scope.cancel()
        await trio.sleep(1)
        await write(office, b"4")
        await file.close()
        await met_servers(stage.cluster, "laptop")
        await check(stage, office, b"old34")

    play(scene)


def test_an_append_with_an_unknown_outcome_is_a_conflict(monkeypatch):
    monkeypatch.setattr(sessions, "RETAINED_SESSIONS_MAX", 0)

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await written(laptop, b"3")
        await write(office, b"2")
        async with unanswered(stage, file.close, "Commit"):
            pass
        assert await all_contents(office) == [b"old23", b"old3"]
        assert len(conflicts_of(stage.cluster, "laptop")) == 1

    play(scene)


@pytest.mark.parametrize("flags", [APPEND, os.O_RDWR])
async def test_the_write_back_log_states_whether_it_appends(autojump_clock, cluster, flags):
    async with writing_back(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"1")
        await mount.vfs.core.write_back.flush()
        opened = await mount.open(inode, flags)
        await mount.write(opened.handle, 1, b"2")
        await mount.flush(opened.handle)
        await mount.release(opened.handle)
        servers = mount.vfs.core.meta
        servers.connectivity.order = Order.DISCONNECT
        servers.connection.decide()
        assert [one.is_append for _, one in servers._emulator.log.all()] == [flags == APPEND]


def test_the_ctime_is_that_of_the_write_while_its_tail_is_sent():
    async def scene(stage):
        laptop, _ = await laptop_and_office(stage)
        file = await written(laptop, b"3" * 20_000)
        await stage.seen("laptop>s1", "WriteChunk#")
        known = (await settled(laptop.vfs.getattr(file.inode, None))).attributes
        assert known.ctime_ns == known.mtime_ns

    play(scene)
