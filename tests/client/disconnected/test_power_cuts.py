"""Files that were being written offline when the machine lost power."""

from contextlib import suppress

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness.ports import SimulatedRandomness

from .offline_start import start_alone

OLD, NEW = b"-" * 8192, b"+" * 12_000


async def lose_power(laptop, seed):
    """Cut the power and restart offline."""
    laptop.kill()
    laptop.disk.crash(SimulatedRandomness(f"{seed}"))
    await start_alone(laptop)


def kept(laptop):
    """Return the contents of the quarantined files that the conflict list names."""
    return [laptop.disk.content(one.ours) for one in laptop.conflicts() if one.ours[:1] != "/"]


async def test_the_remote_version_is_not_replaced_by_a_partial_file(autojump_clock):
    told = 0
    for seed in range(deep(10)):
        async with laptops("anna") as (anna,):
            await anna.put("/file", OLD)
            await anna.leave()
            await anna.servers.log_writer.sync()
            await anna.put("/file", NEW)
            await lose_power(anna, seed)
            await anna.come_back()
            assert await anna.get("/file") in (OLD, NEW), f"seed {seed}"
            told += bool(kept(anna))
    assert told


async def test_the_conflict_list_and_its_files_survive_the_next_power_cut(autojump_clock):
    told = 0
    for seed in range(deep(10)):
        async with laptops("anna") as (anna,):
            await anna.put("/file", OLD)
            await anna.leave()
            await anna.servers.log_writer.sync()
            await anna.put("/file", NEW)
            await lose_power(anna, seed)
            before = kept(anna)
            told += bool(before)
            await lose_power(anna, seed + 1)
            assert kept(anna) == before, f"seed {seed}"
    assert told


async def test_a_file_that_stays_open_is_synced_after_a_while(autojump_clock):
    for seed in range(deep(5)):
        async with laptops("anna") as (anna,):
            await anna.put("/file", OLD)
            await anna.leave()
            file = await anna.user.open((b"file",))
            await file.write(0, b"written long ago")
            await trio.sleep(11)
            await lose_power(anna, seed)
            assert await anna.get("/file") == b"written long ago" + OLD[16:]
            assert anna.conflicts() == []


async def test_a_file_written_before_the_link_broke_is_preserved(autojump_clock):
    async with laptops("anna") as (anna,):
        file = await anna.user.create((b"file",), 0o644)
        await file.write(0, b"with servers, ")
        await anna.leave()
        await file.write(14, b"without")
        anna.kill()
        await start_alone(anna)
        assert await anna.get("/file") == b"with servers, without"


async def test_synced_data_is_retained_until_the_servers_are_reachable(autojump_clock):
    for seed in range(deep(10)):
        async with laptops("anna") as (anna,):
            file = await anna.user.create((b"file",), 0o644)
            await file.write(0, b"synced")
            await file.fsync()
            await lose_power(anna, seed)
            await trio.sleep(3)
            await anna.come_back()
            await trio.sleep(3)
            assert await anna.get("/file") == b"synced", f"seed {seed}"
            assert anna.conflicts() == []


async def test_quarantined_data_is_still_reported_after_a_power_cut(autojump_clock):
    """The journal may have lost the record of the quarantine."""
    for seed in range(deep(10)):
        async with laptops("anna") as (anna,):
            await anna.leave()
            await anna.put("/file", b"all my work")
            await anna.servers.log_writer.sync()
            anna.kill()
            (path,) = (path for path in anna.disk.paths() if path.startswith("c/"))
            anna.disk.flip_bit(path, 3)
            await start_alone(anna)
            with pytest.raises(TideError):
                await anna.get("/file")
            await lose_power(anna, seed)
            with suppress(TideError):
                await anna.get("/file")
            assert kept(anna) == [b"all\x21my work"], f"seed {seed}"


async def test_an_orphan_is_deleted_when_the_process_dies(autojump_clock):
    """The file was synced and then removed while open, and the servers have deleted it."""
    async with laptops("anna") as (anna,):
        file = await anna.user.create((b"file",), 0o644)
        await file.write(0, OLD)
        await file.fsync()
        await anna.remove("/file")
        await anna.leave()
        anna.kill()
        await anna.start()
        await anna.come_back()
        assert await anna.tree() == {}
        assert not anna.conflicts()
        assert not anna.containers.index.local_only()


async def test_a_synced_journal_survives_with_its_cached_database(autojump_clock):
    for seed in range(deep(5)):
        async with laptops("anna", "bert") as (anna, bert):
            await bert.put("/db", 4 * OLD)
            await anna.leave()
            file = await anna.user.create((b"db-wal",), 0o644)
            await file.write(0, NEW)
            await file.fsync()
            await lose_power(anna, seed)
            assert await anna.tree() == {"/db": 4 * OLD, "/db-wal": NEW}, f"seed {seed}"


async def test_an_empty_journal_survives_with_its_cached_database(autojump_clock):
    for seed in range(deep(5)):
        async with laptops("anna", "bert") as (anna, bert):
            await bert.put("/db", 4 * OLD)
            await anna.leave()
            file = await anna.user.create((b"db-wal",), 0o644)
            await file.fsync()
            await lose_power(anna, seed)
            assert await anna.tree() == {"/db": 4 * OLD, "/db-wal": b""}, f"seed {seed}"
