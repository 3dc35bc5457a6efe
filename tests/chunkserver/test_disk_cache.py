"""A disk cache in real files: damage, eviction, refused directories and hung calls."""

import errno
import os
import random
import shutil
import subprocess
import threading

import pytest
from tidefs.client.servers import disk_cache
from tidefs.client.servers.chunks.client import ChunkClient
from tidefs.client.servers.counters import DiskCacheCounters
from tidefs.client.servers.disk_cache import DiskCache
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.errors import TideError
from tidefs.fs.limits import DISK_CACHE_PART_BYTES, DISK_CACHE_THREADS_MAX, MIB
from tidefs.fs.ports import cache_files_real
from tidefs.fs.ports.cache_files import Part
from tidefs.fs.ports.cache_files_real import RealCacheFiles
from tidefs.tests.chunkserver.local_reader import Reader
from tidefs.tests.depth import deep

CLUSTER = "0123456789abcdef"
BLOCK = random.Random(1).randbytes(BLOCK_BYTES)
LIMIT_BYTES = 4 * MIB


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr(disk_cache, "DISK_CACHE_TIMEOUT_MS", 600_000)


async def started(path, nursery, size_bytes=LIMIT_BYTES, point=""):
    cache = DiskCache(RealCacheFiles(str(path), size_bytes, str(point)), DiskCacheCounters())
    await cache.start(nursery)
    return cache


def parts(path):
    return sorted(path.glob(f"{CLUSTER}/*.*"))


def damage(path, chance):
    victim = chance.choice(parts(path))
    at = max(0, victim.stat().st_size - chance.randrange(3 * BLOCK_BYTES))
    match chance.randrange(8):
        case 0:
            shutil.rmtree(path)
        case 1:
            victim.rename(chance.choice(parts(path)))
        case 2:
            os.truncate(victim, at)
        case _:
            with victim.open("r+b") as file:
                file.seek(at)
                file.write(chance.randbytes(chance.choice((1, 4096, 100_000))))


@pytest.mark.parametrize("seed", range(deep(2)))
async def test_random_damage_changes_no_result_and_is_repaired(open_house, tmp_path, seed):
    chance, path = random.Random(seed), tmp_path / "cache"
    start, end = DISK_CACHE_PART_BYTES - 4 * BLOCK_BYTES, DISK_CACHE_PART_BYTES + 150_000
    async with open_house(1) as house:
        reader, cache = Reader(house), await started(path, house.nursery, 64 * MIB)
        reader.model = bytearray(end)
        reader.client = ChunkClient(
            reader.ports, reader.meta, reader.connections, "here", disk_cache=cache, cluster=CLUSTER
        )
        await reader.write(end - 300_000, chance.randbytes(299_000) + bytes(1000), sync=True)
        for _ in range(20):
            offset = chance.randrange(start, end)
            await reader.check(offset, chance.randint(1, end - offset))
            await reader.check(start, end - start)
            await cache.flush()
            before = reader.asked("ReadChunk")
            await reader.check(start, end - start)
            assert reader.asked("ReadChunk") == before
            damage(path, chance)
        assert reader.asked("LocateChunk") == 1


@pytest.mark.parametrize("users", [1, 96])
async def test_three_times_the_limit_leaves_the_limit(tmp_path, nursery, monkeypatch, users):
    """Each of many users writes too little for an eviction of its own."""
    monkeypatch.setattr(cache_files_real, "VICTIMS_MAX", 2)
    blocks = 3 * LIMIT_BYTES // BLOCK_BYTES
    for user in range(users):
        cache = await started(tmp_path, nursery)
        for handle in range(user, blocks, users):
            await cache.store(Part(CLUSTER, handle, 0), 0, [BLOCK])
        await cache.flush()
    used_bytes = sum(one.stat().st_blocks * 512 for one in parts(tmp_path))
    assert 0.9 * LIMIT_BYTES <= used_bytes <= 1.1 * LIMIT_BYTES
    assert await cache.read(Part(CLUSTER, blocks - 1, 0), 0, BLOCK_BYTES) == BLOCK


@pytest.fixture
def small_disk(tmp_path):
    def mount(options):
        subprocess.run(["mount", "-t", "tmpfs", f"-omode=700,{options}", "t", tmp_path], check=True)

    yield mount
    subprocess.run(["umount", "-l", tmp_path], check=True)


async def fill(cache, handles, data):
    for handle in range(handles):
        await cache.store(Part(CLUSTER, handle, 0), 0, [data])
        await cache.flush()
    return await cache.read(Part(CLUSTER, handles - 1, 0), 0, len(data)) == data


@pytest.mark.requires("mounts")
@pytest.mark.parametrize(("inodes", "data"), [(0, BLOCK * 8), (40, BLOCK)], ids=["bytes", "inodes"])
async def test_a_small_disk_keeps_its_reserve(small_disk, tmp_path, nursery, inodes, data):
    small_disk(f"size=20M,nr_inodes={inodes}")
    cache = await started(tmp_path, nursery, size_bytes=100 * MIB)
    assert await fill(cache, 60, data)
    space = os.statvfs(tmp_path)
    assert space.f_bavail >= space.f_blocks // 20
    assert space.f_favail >= inodes // 20
    assert len(parts(tmp_path)) > 20
    assert not cache.counters.bypasses


@pytest.mark.requires("mounts")
async def test_the_cache_yields_a_disk_that_others_fill(small_disk, tmp_path, nursery):
    small_disk("size=20M")
    cache = await started(tmp_path, nursery, size_bytes=100 * MIB)
    assert await fill(cache, 4, BLOCK)
    (tmp_path / "other").write_bytes(bytes(shutil.disk_usage(tmp_path).free))
    assert not await fill(cache, 1, BLOCK)
    assert "No space left on device" in cache.trouble
    assert not parts(tmp_path)


async def test_a_quota_causes_evictions(tmp_path, nursery, monkeypatch):
    write_part = cache_files_real._write_part

    def within_quota(*arguments):
        if len(parts(tmp_path)) >= 5:
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
        write_part(*arguments)

    monkeypatch.setattr(cache_files_real, "_write_part", within_quota)
    cache = await started(tmp_path, nursery)
    assert await fill(cache, 10, BLOCK)
    assert not cache.counters.bypasses


async def test_eviction_deletes_only_its_own_least_recently_read_files(tmp_path):
    files = RealCacheFiles(str(tmp_path), LIMIT_BYTES)
    for handle in range(3):
        await files.write(Part(CLUSTER, handle, 0), 0, BLOCK)
    own, name = parts(tmp_path), f"{7:016x}.0"
    others = [tmp_path / one for one in (name, f"{'a' * 16}/{name}", f"{CLUSTER}/notes")]
    for path in others:
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(BLOCK)
    for age, path in enumerate([*others, *own]):
        os.utime(path, (age, age))
    (tmp_path / ("b" * 16)).symlink_to("a" * 16)
    await files.read(Part(CLUSTER, 0, 0), 0, 1)
    await RealCacheFiles(str(tmp_path), 5 * BLOCK_BYTES // 2).evict()
    assert [path for path in [*others, *own] if not path.exists()] == [own[1]]


async def test_files_are_private_and_unpadded(tmp_path):
    path = tmp_path / "new/cache"
    files = RealCacheFiles(str(path), LIMIT_BYTES)
    await files.write(Part(CLUSTER, 1, 0), 0, b"data".ljust(BLOCK_BYTES, b"\0"))
    assert [one.read_bytes() for one in parts(path)] == [b"data"]
    assert {one.stat().st_mode & 0o077 for one in [path, *path.rglob("*")]} == {0}


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("mnt/cache", "inside the mount"),
        ("link/cache", "inside the mount"),
        ("public", "writable for every user"),
        ("file/cache", "Not a directory"),
    ],
)
async def test_unsuitable_directories_are_refused(tmp_path, nursery, name, reason):
    (tmp_path / "link").symlink_to("mnt")
    (tmp_path / "file").touch()
    (tmp_path / "public").mkdir()
    (tmp_path / "public").chmod(0o777)
    with pytest.raises(TideError, match=reason):
        await started(tmp_path / name, nursery, point=tmp_path / "mnt")
    assert len([*tmp_path.rglob("*")]) == 3


async def test_a_hung_disk_holds_few_threads(tmp_path, nursery, monkeypatch):
    threads, released = [], threading.Event()

    def hang(*_):
        threads.append(threading.current_thread())
        released.wait()

    monkeypatch.setattr(disk_cache, "DISK_CACHE_TIMEOUT_MS", 5)
    monkeypatch.setattr(disk_cache, "DISK_CACHE_BYPASS_MS", 0)
    monkeypatch.setattr(RealCacheFiles, "_outside_mount", hang)
    try:
        cache = await started(tmp_path, nursery)
        while cache.counters.bypasses < 20 or len(threads) < DISK_CACHE_THREADS_MAX:
            assert await cache.read(Part(CLUSTER, 1, 0), 0, 1) == b""
            await cache.store(Part(CLUSTER, 1, 0), 0, [BLOCK])
            await cache.flush()
        await cache._until(lambda: not cache._queued_bytes)
        assert [one.daemon for one in threads] == [True] * DISK_CACHE_THREADS_MAX
    finally:
        released.set()
