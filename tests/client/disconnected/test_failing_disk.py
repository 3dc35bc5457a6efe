"""Offline work on a disk that fails write-backs is repaired or reported, and never sent wrong."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.local import JOURNAL
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.sim.harness.ports import SimulatedRandomness

from .offline_start import start_alone

WORK = b"all my work " * 4 * KIB
GOOD = b"good"


def fail(laptop, content):
    (path,) = (path for path in laptop.disk.paths() if laptop.disk.content(path) == content)
    assert laptop.disk.fail_write_back(path)


async def lose_power(laptop):
    laptop.kill()
    laptop.disk.crash(SimulatedRandomness("crash"))
    await start_alone(laptop)


def damaged(laptop):
    return [conflict.path for conflict in laptop.conflicts() if conflict.kind == "damaged"]


@pytest.mark.parametrize("finder", ["read", "sync", "restart"])
async def test_unsent_data_is_written_again_from_the_page_cache(autojump_clock, finder):
    async with laptops("anna", "bert") as (anna, bert):
        await anna.leave()
        await anna.put("/file", WORK)
        fail(anna, WORK)
        if finder == "restart":
            anna.kill()
            await start_alone(anna)
        if finder != "sync":
            assert await anna.get("/file") == WORK
        await anna.servers.log_writer.sync()
        anna.disk.evict()
        await anna.come_back()
        assert (await bert.tree(), anna.conflicts()) == ({"/file": WORK}, [])


@pytest.mark.parametrize("finder", ["read", "sync", "fsync", "reintegration", "restart"])
@pytest.mark.parametrize("is_open", [False, True])
async def test_lost_unsent_data_is_reported_and_costs_no_other_file(
    autojump_clock, finder, is_open
):
    async with laptops("anna", "bert") as (anna, bert):
        await bert.put("/file", b"old")
        await anna.leave()
        await anna.put("/file", WORK)
        await anna.put("/good", GOOD)
        file = await anna.user.open((b"file",)) if is_open or finder == "fsync" else None
        fail(anna, WORK)
        anna.disk.evict()
        if finder == "restart":
            anna.kill()
            await start_alone(anna)
        elif finder == "sync":
            await anna.servers.log_writer.sync()
        elif finder != "reintegration":
            with pytest.raises(TideError):
                await (file.fsync() if finder == "fsync" else anna.get("/file"))
        await anna.come_back()
        if file is not None and finder != "restart":
            with pytest.raises(TideError):
                await file.read(0, 10)
            await file.close()
        assert await bert.tree() == await anna.tree() == {"/file": b"old", "/good": GOOD}
        assert damaged(anna) == ["/file"]


@pytest.mark.parametrize("end", ["close", "kill", "kill after the error"])
async def test_lost_writes_to_an_open_file_are_never_logged(autojump_clock, end):
    async with laptops("anna", "bert") as (anna, bert):
        await bert.put("/file", b"old")
        await anna.leave()
        file = await anna.user.open((b"file",), os.O_RDWR)
        await file.write(0, WORK)
        fail(anna, WORK)
        anna.disk.evict()
        if end != "kill":
            with pytest.raises(TideError) as caught:
                await (file.close() if end == "close" else file.fsync())
            assert caught.value.code is Code.DEVICE_ERROR
        if end != "close":
            anna.kill()
            await start_alone(anna)
        await anna.come_back()
        assert await bert.tree() == {"/file": b"old"}
        assert len(anna.conflicts()) == 1


@pytest.mark.parametrize("flaw", ["write-back", "sector"])
async def test_the_offline_log_is_rewritten_from_memory(autojump_clock, flaw):
    async with laptops("anna") as (anna,):
        await anna.leave()
        await anna.put("/good", GOOD)
        if flaw == "write-back":
            assert anna.disk.fail_write_back(JOURNAL)
            anna.disk.evict()
        else:
            anna.disk.spoil(JOURNAL)
        await anna.user.sync_directory(())
        await lose_power(anna)
        assert (await anna.tree(), anna.conflicts()) == ({"/good": GOOD}, [])


async def test_a_kill_during_the_rewrite_of_the_log_leaves_it_to_the_next_mount(autojump_clock):
    async with laptops("anna") as (anna,):
        await anna.leave()
        for number in range(40):  # more than one page
            await anna.put(f"/{number}", GOOD)
        tree = await anna.tree()
        anna.disk.failing |= {JOURNAL, f"{JOURNAL}.new"}
        with pytest.raises(TideError):
            await anna.servers.log_writer.sync()
        anna.disk.failing.clear()
        anna.kill()
        await start_alone(anna)
        await anna.servers.log_writer.sync()
        await lose_power(anna)
        assert await anna.tree() == tree


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_files_outlive_the_lost_end_of_the_log(autojump_clock, is_forgotten):
    async with laptops("anna") as (anna,):
        await anna.leave()
        await anna.servers.log_writer.sync()
        await anna.put("/file", WORK)
        assert anna.disk.fail_write_back(JOURNAL)
        anna.disk.evict()
        anna.kill()
        if is_forgotten:
            anna.disk.evict()
        await start_alone(anna)
        await trio.sleep(1)
        kept = [anna.disk.content(one.ours) for one in anna.conflicts() if one.ours]
        assert kept == [WORK]
