"""A client on the same machine reads chunk files directly, and never reads stale data."""

import os
import random
from types import SimpleNamespace

import pytest
import trio
from tidefs.client.servers.local_chunks import CHECK_INTERVAL_MS, CHECKS_MAX, LocalChunks
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.chunk import ChunkFile
from tidefs.fs.ports.disk_real import LatencyTracker, RealDisk, RealFile
from tidefs.fs.ports.rounds import run_round
from tidefs.tests.chunkserver.local_reader import HANDLE, LENGTH, Reader
from tidefs.tests.depth import deep


@pytest.fixture
async def reader(open_house):
    async with open_house(2) as house:
        found = Reader(house)
        await found.write(0, random.Random(1).randbytes(LENGTH), sync=True)
        yield found


async def read_until_local(reader):
    """Read repeatedly until a read needs no request."""
    with trio.fail_after(60):
        while True:
            before = reader.asked("ReadChunk")
            await reader.check(100, 5000)
            if reader.asked("ReadChunk") == before:
                return


async def test_a_repeatedly_read_chunk_needs_no_request(reader):
    await read_until_local(reader)
    before = reader.asked("ReadChunk")
    for offset in range(0, LENGTH, 10_000):
        await reader.check(offset, min(20_000, LENGTH - offset))
    assert reader.asked("ReadChunk") == before


@pytest.mark.parametrize("seed", range(deep(5)))
async def test_local_and_remote_reads_return_the_written_data(reader, seed):
    chance = random.Random(seed)
    for _ in range(150):
        offset = chance.randrange(LENGTH)
        length = min(chance.choice((1, 4096, BLOCK_BYTES, LENGTH)), LENGTH - offset)
        if chance.randrange(8):
            await reader.check(offset, length)
        else:
            await reader.write(offset, chance.randbytes(length), sync=chance.random() < 0.5)
    await read_until_local(reader)


async def test_the_cold_reads_of_a_round_are_all_requested_before_one_waits(reader, monkeypatch):
    await read_until_local(reader)
    events, reads, preadv = [], [], os.preadv
    offsets = 100, BLOCK_BYTES + 100

    def waited(*arguments):
        events.append("wait")
        return preadv(*arguments)

    def start():
        reads.extend(reader.client.start_read(reader.place, at, 10, 1) for at in offsets)

    with monkeypatch.context() as patch:
        patch.setattr(RealFile, "_read_cached", lambda *_: 0)
        patch.setattr(RealFile, "_will_read", lambda *_: events.append("request"))
        patch.setattr(LatencyTracker, "inline", lambda *_: True)
        patch.setattr(os, "preadv", waited)
        run_round(start)
    assert events == ["request", "request", "wait", "wait"]
    for at, read in zip(offsets, reads, strict=True):
        assert b"".join(await read) == reader.model[at : at + 10]


async def test_a_new_file_version_is_read_from_the_server(reader):
    await read_until_local(reader)
    before = reader.asked("ReadChunk")
    reader.version += 1
    await reader.check(0, 10)
    assert reader.asked("ReadChunk") == before + 1


async def test_damage_is_detected_and_the_read_falls_back_to_the_servers(reader, tmp_path):
    """Another replica has the intact data."""
    await read_until_local(reader)
    (path,) = tmp_path.glob(f"chunk-{HANDLE % 2}/chunks/*/{HANDLE:016x}")
    with path.open("r+b") as file:
        file.seek(BLOCK_BYTES + 150)
        byte = file.read(1)[0]
        file.seek(BLOCK_BYTES + 150)
        file.write(bytes([byte ^ 1]))
    with pytest.raises(TideError) as found:
        await reader.check(100, 5000)
    assert found.value.code is Code.BAD_CHECKSUM
    whole = await reader.client.read(reader.place, 100, 5000)
    assert b"".join(whole) == bytes(reader.model[100:5100])


@pytest.mark.parametrize("path", ["chunks/07/{}", "/data/../chunks/07/{}", "/etc/passwd", ""])
def test_only_chunk_files_are_opened(path):
    opened = []
    chunks = LocalChunks(SimpleNamespace(open=opened.append))
    chunks.found(HANDLE, 1, ChunkFile(path.format(f"{HANDLE:016x}"), 0, 10), b"")
    assert opened == []
    assert chunks.read(HANDLE, 1, 0, 10) is None


def is_open(path):
    """Whether this process has a file open that has or had this path."""
    links = (os.path.realpath(f"/proc/self/fd/{number}") for number in os.listdir("/proc/self/fd"))
    return any(link.startswith(str(path)) for link in links)


@pytest.mark.parametrize(("is_replaced", "checks"), [(False, 1), (True, CHECKS_MAX)])
async def test_the_file_of_a_deleted_chunk_is_closed(
    tmp_path, nursery, autojump_clock, is_replaced, checks
):
    path = tmp_path / f"{HANDLE:016x}"
    path.touch()
    chunks = LocalChunks(RealDisk("/"))
    nursery.start_soon(chunks.close_deleted_forever)
    await trio.sleep(1000)
    chunks.found(HANDLE, 1, ChunkFile(str(path), 0, 0), b"")
    await trio.sleep(2.5 * CHECK_INTERVAL_MS / 1000)
    assert is_open(path)
    path.unlink()
    if is_replaced:
        path.touch()
    await trio.sleep(checks * CHECK_INTERVAL_MS / 1000)
    assert not is_open(path)
    assert chunks.read(HANDLE, 1, 0, 10) is None


async def test_a_client_that_cannot_open_the_file_reads_from_the_server(open_house, tmp_path):
    """For example, a client in a container with the same host name but another file system."""
    async with open_house(1) as house:
        reader = Reader(house, disk=tmp_path / "elsewhere")
        await reader.write(0, random.Random(1).randbytes(LENGTH), sync=True)
        for number in range(1, 50):
            await reader.check(100, 5000)
            assert reader.asked("ReadChunk") == number
        assert reader.asked("LocateChunk") > 0
