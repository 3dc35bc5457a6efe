"""Replacing a file: a crash at any step leaves the old content or the new one."""

import os
from itertools import count

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.replace_file import replace_file, replace_file_blocking, temporary_path
from tidefs.tests.metaserver.stepped_disk import SteppedDisk
from tidefs.tests.sim.harness.crash_disk import Died

PATH = "folder/name"
OLD, NEW = b"old" * 3000, [b"new", b"er" * 4000]


async def content_of(disk) -> bytes:
    file = disk.open(PATH)
    try:
        return await file.read(0, file.size())
    finally:
        file.close()


async def with_old_file() -> SteppedDisk:
    disk = SteppedDisk()
    disk.make_directory("folder")
    await disk.sync_directory("")
    await replace_file(disk, PATH, [OLD])
    return disk


@pytest.mark.parametrize("crash", [True, False], ids=["crash", "kill"])
async def test_a_crash_at_any_step_leaves_the_old_content_or_the_new(crash):
    seen = []
    for step in count(1):
        disk = await with_old_file()
        disk.die_at = disk.steps + step
        try:
            await replace_file(disk, PATH, NEW)
        except Died:
            disk.fail(step, crash=crash)
            seen.append(await content_of(disk))
            await replace_file(disk, PATH, NEW)  # despite any leftovers of the failed attempt
        else:
            break
        assert await content_of(disk) == b"".join(NEW)
    assert seen[0] == OLD
    assert seen[-1] in (OLD, b"".join(NEW))
    assert {*seen} <= {OLD, b"".join(NEW)}


async def test_the_replacement_is_durable_on_return():
    for seed in range(20):
        disk = await with_old_file()
        await replace_file(disk, PATH, NEW)
        disk.fail(seed, crash=True)
        assert await content_of(disk) == b"".join(NEW)


async def test_without_space_the_old_content_stays():
    disk = await with_old_file()
    disk.capacity_bytes = 4 * 4096
    with pytest.raises(TideError) as failed:
        await replace_file(disk, PATH, [bytes(100_000)])
    assert failed.value.code is Code.NO_SPACE
    assert await content_of(disk) == OLD


async def test_a_longer_leftover_temporary_file_has_no_effect(tmp_path):
    (tmp_path / temporary_path("name")).write_bytes(bytes(100))
    await replace_file(RealDisk(str(tmp_path)), "name", [b"short"])
    assert [one.name for one in tmp_path.iterdir()] == ["name"]
    assert (tmp_path / "name").read_bytes() == b"short"


@pytest.mark.parametrize("durable", [True, False])
def test_the_blocking_variant_syncs_the_file_before_the_rename(tmp_path, monkeypatch, durable):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    synced = []

    def fsync(descriptor):
        synced.append((os.readlink(f"/proc/self/fd/{descriptor}"), path.read_bytes()))

    monkeypatch.setattr(os, "fsync", fsync)
    replace_file_blocking(path, b"new", durable=durable)
    assert synced == ([(f"{path}.new", b"old"), (str(tmp_path), b"new")] if durable else [])
    assert (os.listdir(tmp_path), path.read_bytes()) == (["file"], b"new")


def test_the_blocking_variant_does_not_reuse_a_temporary_file(tmp_path):
    other = tmp_path / "other"
    other.write_bytes(b"other")
    (tmp_path / "key.new").symlink_to(other)
    replace_file_blocking(tmp_path / "key", b"secret")
    assert (other.read_bytes(), (tmp_path / "key").lstat().st_mode) == (b"other", 0o100600)
