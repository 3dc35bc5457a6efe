"""The crash disk loses unsynced data, and nothing else."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.tests.sim.harness.crash_disk import PAGE_BYTES, CrashDisk, Died
from tidefs.tests.sim.harness.ports import SimulatedRandomness


def disk_of(seed: int = 0, **options) -> CrashDisk:
    return CrashDisk(SimulatedRandomness(str(seed)), **options)


async def test_synced_data_survives_and_unsynced_data_is_old_new_or_mixed():
    outcomes = set()
    for seed in range(40):
        disk = disk_of(seed)
        file = disk.open("f", create=True)
        file.write(0, [b"a" * 2 * PAGE_BYTES])
        await file.sync()
        await disk.sync_directory("")
        file.write(0, [b"b" * PAGE_BYTES])
        disk.crash(SimulatedRandomness(f"crash {seed}"))
        found = await disk.open("f").read(0, 3 * PAGE_BYTES)
        assert found[PAGE_BYTES:] == b"a" * PAGE_BYTES
        assert set(found[:PAGE_BYTES]) <= set(b"ab")
        outcomes.add(bytes(sorted(set(found[:PAGE_BYTES]))))
    assert outcomes == {b"a", b"b", b"ab"}


async def test_data_of_a_failed_sync_is_readable_until_a_power_loss():
    disk = disk_of()
    file = disk.open("f", create=True)
    file.write(0, [b"a" * PAGE_BYTES])
    await file.sync()
    await disk.sync_directory("")
    file.write(0, [b"b" * 2 * PAGE_BYTES])
    disk.failing.add("f")
    with pytest.raises(TideError) as caught:
        await file.sync()
    assert caught.value.code is Code.DEVICE_ERROR
    disk.failing.clear()
    disk.kill()
    file = disk.open("f")
    assert await file.read(0, 2 * PAGE_BYTES) == b"b" * 2 * PAGE_BYTES
    await file.sync()
    disk.crash(SimulatedRandomness("crash"))
    assert await disk.open("f").read(0, 2 * PAGE_BYTES) == b"a" * PAGE_BYTES + bytes(PAGE_BYTES)


async def test_names_need_the_sync_of_their_directory():
    there = set()
    for seed in range(20):
        disk = disk_of(seed)
        disk.make_directory("d")
        await disk.sync_directory("")
        await disk.open("d/f", create=True).sync()
        disk.crash(SimulatedRandomness(f"crash {seed}"))
        assert disk.exists("d")
        there.add(disk.exists("d/f"))
    assert there == {True, False}


async def test_a_synced_rename_leaves_exactly_the_new_name():
    disk = disk_of()
    disk.open("a", create=True).write(0, [b"x"])
    await disk.open("a").sync()
    disk.rename("a", "b")
    await disk.sync_directory("")
    disk.crash(SimulatedRandomness("crash"))
    assert disk.paths() == ["b"]
    assert await disk.open("b").read(0, 9) == b"x"


async def test_a_killed_process_keeps_the_page_cache_but_not_its_files():
    disk = disk_of()
    file = disk.open("f", create=True)
    file.write(0, [b"x", b"y"])
    disk.kill()
    with pytest.raises(AssertionError, match="process died"):
        file.size()
    assert disk.open("f").read_nowait(0, 9) == b"xy"
    assert disk.boot_id() == "boot-1"


async def test_dying_in_the_middle_of_a_write_leaves_a_prefix():
    disk = disk_of()
    file = disk.open("f", create=True)
    disk.die_after_writes(2, SimulatedRandomness("die"))
    file.write(0, [b"x" * 100])
    with pytest.raises(Died):
        file.write(0, [b"y" * 100])
    disk.kill()
    found = disk.open("f").read_nowait(0, 200)
    assert found is not None
    assert found.rstrip(b"x").strip(b"y") == b""


async def test_a_full_disk_stores_what_fits_and_a_removal_frees_the_space():
    disk = disk_of(capacity_bytes=2 * PAGE_BYTES)
    file = disk.open("f", create=True)
    with pytest.raises(TideError) as caught:
        file.write(0, [b"x" * 3 * PAGE_BYTES])
    assert caught.value.code is Code.NO_SPACE
    assert file.size() == 2 * PAGE_BYTES
    assert disk.space().free_bytes == 0
    with pytest.raises(TideError):
        file.allocate(2 * PAGE_BYTES, 1)
    disk.remove("f")
    assert disk.space().free_bytes == 2 * PAGE_BYTES


async def test_a_flipped_bit_is_on_stable_storage():
    disk = disk_of()
    file = disk.open("f", create=True)
    file.write(0, [b"\0\0"])
    await file.sync()
    await disk.sync_directory("")
    disk.flip_bit("f", 1, 3)
    disk.crash(SimulatedRandomness("crash"))
    assert await disk.open("f").read(0, 2) == b"\0\x08"


async def test_a_directory_rename_is_atomic_and_includes_its_contents():
    for seed in range(20):
        disk = CrashDisk(SimulatedRandomness("x"))
        disk.make_directory("a/new")
        await disk.sync_directory("")
        await disk.sync_directory("a")
        file = disk.open("a/new/f", create=True)
        file.write(0, [b"bytes"])
        await file.sync()
        await disk.sync_directory("a/new")
        disk.rename("a/new", "a/b")
        assert disk.names("a") == ["b"]
        assert disk.names("a/b") == ["f"]
        synced = seed % 2
        if synced:
            await disk.sync_directory("a")
        disk.crash(SimulatedRandomness(str(seed)))
        (name,) = disk.names("a")
        assert name == "b" or not synced
        assert await disk.open(f"a/{name}/f").read(0, 9) == b"bytes"


async def test_unsynced_files_move_with_their_directory():
    disk = CrashDisk(SimulatedRandomness("x"))
    disk.make_directory("a")
    disk.open("a/f", create=True).write(0, [b"bytes"])
    disk.rename("a", "b")
    await disk.open("b/f").sync()
    await disk.sync_directory("b")
    await disk.sync_directory("")
    disk.crash(SimulatedRandomness("y"))
    assert await disk.open("b/f").read(0, 9) == b"bytes"


async def overwritten(disk: CrashDisk):
    """An open file with a synced page of "a", and an unsynced overwrite with "b"."""
    disk.make_directory("d")
    file = disk.open("d/f", create=True)
    file.write(0, [b"a" * PAGE_BYTES])
    await file.sync()
    await disk.sync_directory("")
    await disk.sync_directory("d")
    file.write(0, [b"b" * PAGE_BYTES])
    return file


async def test_a_failed_write_back_returns_old_bytes_after_an_eviction():
    disk = disk_of()
    file = await overwritten(disk)
    disk.evict()
    file.check_write_back()
    assert disk.fail_write_back("d/f")
    assert await file.read(0, 1) == b"b"
    disk.evict()
    assert await file.read(0, 1) == b"a"
    with pytest.raises(TideError, match="syncing d/f"):
        file.check_write_back()
    with pytest.raises(TideError, match="syncing d/f"):
        await file.sync()
    await disk.open("d/f").sync()


@pytest.mark.parametrize("evicts", [False, True])
async def test_the_error_of_a_closed_file_lasts_until_its_inode_is_evicted(evicts):
    disk = disk_of()
    (await overwritten(disk)).close()
    disk.fail_write_back("d/f")
    if evicts:
        disk.evict()
        await disk.open("d/f").sync()
    else:
        with pytest.raises(TideError, match="syncing d/f"):
            await disk.open("d/f").sync()


async def test_a_bad_sector_fails_until_its_page_is_written_whole():
    disk = disk_of()
    file = await overwritten(disk)
    disk.spoil("d/f", 100)
    with pytest.raises(TideError, match="reading"):
        await file.read(0, 1)
    with pytest.raises(TideError, match="writing"):
        file.write(0, [b"c"])
    file.write(0, [b"c" * PAGE_BYTES])
    assert await file.read(0, 1) == b"c"


async def test_a_spoiled_directory_can_only_be_renamed():
    disk = disk_of()
    await overwritten(disk)
    disk.spoil("d")
    for call, path in (disk.names, "d"), (disk.open, "d/f"), (disk.remove, "d"):
        with pytest.raises(TideError, match="reading the directory d"):
            call(path)
    disk.rename("d", "aside")
    disk.make_directory("d")
    assert disk.names("d") == []


@pytest.mark.parametrize("path", ["d", "d/f"])
async def test_a_lost_file_does_not_return_after_a_power_loss(path):
    disk = disk_of()
    await overwritten(disk)
    disk.lose(path)
    disk.crash(SimulatedRandomness("crash"))
    assert disk.paths() == []
