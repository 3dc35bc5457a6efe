"""A file without a reachable replica delays only the calls on that file."""

import os
from functools import partial

import pytest
import trio
from tidefs.client.modlog import tails
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.snapshots import CreateSnapshot

from ..harness.stage import play
from .open_tails import HEAD, LOG, OTHER, ahead, assert_consistent, losses, mounted, open_log
from .outage_scenes import APPEND, LAPSE_S, contents, outage, save, write
from .scene_steps import administer, tables, until

PROJECT = (b"1",)
PROMPT_S = 30
"""For the detection of a dead server, and the wait of a snapshot for its write floor."""
on_two_servers = partial(play, chunkservers=2)


def stop_holder(stage, inode):
    (handle,) = (handle for _, handle in tables(stage).chunks.of_file(inode))
    (holder,) = (server for server in stage.cluster.chunkservers if handle in server.chunks())
    holder.stop(machine=False)
    return holder


async def stuck_tail(stage):
    logger = await ahead(stage)
    holder = stop_holder(stage, logger.file.inode)
    stage.kill("c0")
    await trio.sleep(LAPSE_S)
    return logger, holder


async def snapshot(user, directory, name=b"s"):
    """Through the mount, so that a soft timeout ends the wait."""
    user.vfs.core.meta._timeout_ms = PROMPT_S * 1000
    inode = (await user.look(directory)).inode if directory else ROOT
    await user.vfs.core.meta.call(CreateSnapshot(inode, name, nonce=b"n"))


def test_an_idle_tail_closes():
    async def scene(stage):
        logger = await ahead(stage)
        await trio.sleep(1 + 2 * tails.IDLE_S)
        assert not tables(stage).tails.open
        await logger.sync(20)
        assert tables(stage).tails.open
        stage.kill("c0")
        assert await contents(await stage.mount("c1"), LOG) == logger.data

    play(scene)


def test_a_tail_in_use_stays_open():
    async def scene(stage):
        logger = await ahead(stage)
        opened = dict(tables(stage).tails.open)
        for _ in range(40):
            await trio.sleep(0.4)
            await logger.sync()
        assert tables(stage).tails.open == opened

    play(scene)


def test_only_a_snapshot_with_the_file_waits_and_names_it():
    async def scene(stage):
        logger, holder = await stuck_tail(stage)
        other = await stage.mount("c1")
        await snapshot(other, PROJECT)
        with pytest.raises(TideError, match="the size of /log is unknown"):
            await snapshot(other, ())
        await other.rename(LOG, (*PROJECT, b"log"), 0)
        with pytest.raises(TideError, match="the size of /1/log is unknown"):
            await snapshot(other, PROJECT, b"later")
        holder.start()
        assert await contents(other, (*PROJECT, b"log")) == logger.data
        assert_consistent(stage)

    on_two_servers(scene)


def test_a_deleted_file_delays_no_snapshot():
    async def scene(stage):
        await stuck_tail(stage)
        other = await stage.mount("c1")
        await other.unlink(LOG)
        await snapshot(other, ())

    on_two_servers(scene)


def test_a_pending_truncation_delays_only_a_snapshot_with_the_file():
    async def scene(stage):
        user = await mounted(stage)
        inode = (await open_log(stage, user)).file.inode
        stop_holder(stage, inode)
        for size in (len(HEAD) - 1, len(HEAD)):
            await user.change(LOG, NewAttributes(size=size))
        await snapshot(user, PROJECT)
        with pytest.raises(TideError, match="/log must be truncated"):
            await snapshot(user, ())

    on_two_servers(scene)


def test_the_status_names_the_path():
    async def scene(stage):
        await stuck_tail(stage)
        problems = (await administer(stage, GetStatus())).problems
        assert any("no replica on any server that is up (in /log)" in line for line in problems)

    on_two_servers(scene)


async def other_work_proceeds(stage, user):
    with trio.fail_after(PROMPT_S):
        await save(user, (*PROJECT, b"later"), HEAD)
        await user.sync_directory(PROJECT)
        other = await stage.mount("c1")
        for name in (b"earlier", b"later"):
            assert await contents(other, (*PROJECT, name)) == HEAD
        await snapshot(other, PROJECT)
    other.vfs.core.meta._timeout_ms = None
    return other


@pytest.mark.parametrize(("is_ahead", "has_unsynced"), [(True, False), (True, True), (False, True)])
def test_the_other_changes_of_a_returning_mount_proceed(is_ahead, has_unsynced, caplog):
    async def scene(stage):
        logger = await ahead(stage)
        await logger.user.entries(PROJECT)
        await logger.user.mkdir((*PROJECT, b"leased"), 0o755)
        await logger.user.mkdir((*PROJECT, b"twice"), 0o755)
        await logger.sync(4)
        if not is_ahead:
            await logger.user.sync_directory(())
        async with outage(stage):
            holder = stop_holder(stage, logger.file.inode)
            if has_unsynced:
                await logger.write()
            mtime_ns = (await logger.file.attributes()).mtime_ns
            await save(logger.user, (*PROJECT, b"earlier"), HEAD)
        other = await other_work_proceeds(stage, logger.user)
        assert tables(stage).tails.open
        holder.start()
        await until(lambda: not logger.user.vfs.core.changes.parked)
        attributes, data = await other.read_all(LOG)
        assert (data, attributes.mtime_ns) == (logger.data, mtime_ns)
        assert_consistent(stage)

    on_two_servers(scene)
    assert not [line for line in losses(caplog) if "lost" in line]


@pytest.mark.parametrize("flags", [APPEND, os.O_WRONLY], ids=["O_APPEND", "pwrite"])
@pytest.mark.parametrize("call", ["fsync", "fdatasync", "write"])
def test_buffered_data_without_a_replica_delays_only_the_calls_on_its_file(flags, call):
    async def scene(stage):
        logger = await open_log(stage, await mounted(stage), flags)
        holder, returned = stop_holder(stage, logger.file.inode), trio.Event()
        await logger.write()
        await save(logger.user, (*PROJECT, b"earlier"), HEAD)

        async def use_the_file():
            await trio.sleep(10 if call == "write" else 0)
            await (logger.write() if call == "write" else getattr(logger.file, call)())
            returned.set()

        stage.nursery.start_soon(use_the_file)
        with trio.fail_after(PROMPT_S):
            await save(logger.user, (*PROJECT, b"later"), HEAD)
            await logger.user.sync_directory(PROJECT)
            other = await stage.mount("c1")
            assert await contents(other, (*PROJECT, b"earlier")) == HEAD
        await trio.sleep(15)
        assert not returned.is_set()
        holder.start()
        await returned.wait()
        assert await contents(other, LOG) == logger.data

    on_two_servers(scene)


def test_a_buffered_rename_of_the_file_is_not_lost():
    async def scene(stage):
        user = await mounted(stage)
        await user.entries(())
        logger = await open_log(stage, user)
        holder = stop_holder(stage, logger.file.inode)
        await logger.write()
        await user.rename(LOG, OTHER, 0)
        await trio.sleep(60)
        holder.start()
        assert await contents(await stage.mount("c1"), OTHER) == logger.data

    on_two_servers(scene)


def test_emptying_the_file_drops_its_parked_data():
    async def scene(stage):
        user = await mounted(stage)
        inode = (await open_log(stage, user)).file.inode
        stop_holder(stage, inode)
        await write(user, LOG, b"more", APPEND)
        await until(lambda: user.vfs.core.changes.parked)
        await user.change(LOG, NewAttributes(size=0))
        assert not user.vfs.core.changes.parked
        await write(user, LOG, HEAD)
        assert await contents(await stage.mount("c1"), LOG) == HEAD

    on_two_servers(scene)
