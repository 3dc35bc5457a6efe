"""Holes of containers are neither read nor counted, and checksums of release 0.2 stay valid."""

import pytest
import xxhash
from tidefs.client.cache_format import LOCAL_VERSIONS
from tidefs.client.wholefile import durability
from tidefs.client.wholefile.container import checksum_read
from tidefs.client.wholefile.opening import open_containers, versions_in
from tidefs.client.wholefile.unsent_appends import UnsentAppends
from tidefs.fs.limits import MIB
from tidefs.fs.ports.disk_real import RealDisk

SIZE = 1 << 40
VERSION = LOCAL_VERSIONS + 1


@pytest.fixture
def disk(tmp_path):
    return RealDisk(str(tmp_path))


async def opened(disk):
    return await open_containers(disk, "ours", 100 * MIB, None)


async def stored(containers):
    """A terabyte with a few bytes, as an offline close leaves it."""
    container = containers.make(7, 1)
    containers.prefer(container)
    container.write(5, b"first", 0)
    container.write(SIZE // 2 - 2, b"middle", 0)
    container.write(9 * MIB, bytes(MIB), 0)
    container.truncate(SIZE + 3, 0)
    container.fill()
    containers.settle(container, VERSION, await checksum_read(container))
    return container


async def test_a_sparse_container_is_verified_after_a_restart(disk):
    container = await stored(await opened(disk))
    assert container.data.bytes == MIB + 11
    assert await checksum_read(versions_in(disk)[7, VERSION]) == container.checksum
    again = await opened(disk)
    assert again.space.bytes < 8 * MIB
    assert await again.verify(again.newest(7))


@pytest.mark.parametrize("offset", [6, SIZE // 4], ids=["data", "hole"])
async def test_damage_is_found(disk, offset):
    container = await stored(await opened(disk))
    disk.open(container.path).write(offset, [b"?"])
    again = await opened(disk)
    assert not await again.verify(again.newest(7))


async def test_an_append_continues_the_checksum(disk):
    container, appends = await stored(await opened(disk)), UnsentAppends()
    appends.before_append(container)
    container.write(container.size, b"more" * MIB, 0)
    assert await appends.checksum(container) == await checksum_read(container)


async def test_a_container_that_was_being_written_keeps_its_holes(disk):
    containers = await opened(disk)
    container = await stored(containers)
    container.write(SIZE // 8, b"unsent", 0)
    await durability.keep(containers, container)
    (left,) = (await opened(disk)).index.left
    assert left.data.covers(SIZE // 8, SIZE // 8 + 6)
    assert left.data.bytes < 8 * MIB


async def test_the_checksum_of_release_0_2_counts_the_holes(disk):
    await opened(disk)
    content = b"first".ljust(4 * MIB + 9, b"\0")
    pieces = [content[at : at + MIB] for at in range(0, len(content), MIB)]
    total = sum(xxhash.xxh3_64_intdigest(piece, seed) for seed, piece in enumerate(pieces))
    file = disk.open(f"c/7.{VERSION:x}.{len(content):x}.{total % 2**64:x}.1", create=True)
    file.write(0, [b"first"])
    file.truncate(len(content))
    assert await checksum_read(versions_in(disk)[7, VERSION]) == total % 2**64
    again = await opened(disk)
    assert await again.verify(again.newest(7))
