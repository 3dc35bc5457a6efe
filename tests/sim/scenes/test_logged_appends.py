"""Appends from the offline log send their own bytes, and the chunkservers copy the rest."""

from collections import Counter

import pytest
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.client.servers.chunks.reader import ChunkReader
from tidefs.client.servers.chunks.writer import ChunkWriter
from tidefs.client.servers.counters import Counters
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES, KIB, MIB
from tidefs.tests.tiers import full

from ..harness.checkers.disconnection import met_servers
from ..harness.inside import what_is_left
from .appends import append
from .slow_laptop import BIG, CONTENT, Laptop, Run, put, run, until

__all__ = ["run"]

LINE = b"a line from the laptop\n"
OVERHEAD_BYTES = 8 * KIB
"""For a reconnection with one transaction, in both directions."""


def text(data: bytes) -> bytes:
    """Lines of the same size."""
    return data[:-1].replace(b"\0", b" ") + b"\n"


OLD = text(CONTENT[: 200 * KIB])


async def leave_with(laptop: Laptop, content: bytes) -> None:
    await put(laptop.office, content)
    await laptop.user.entries(())
    await laptop.user.read_all(BIG)
    laptop.order(Order.DISCONNECT)


async def cost_of_return(laptop: Laptop) -> int:
    laptop.bytes.clear()
    laptop.order(Order.NONE)
    await met_servers(laptop.stage.cluster, "laptop")
    return laptop.bytes.total()


@pytest.mark.parametrize("theirs", [b"", text(CONTENT[-50 * KIB :])], ids=["alone", "merged"])
@pytest.mark.parametrize(
    ("size", "added"), [(INLINE_MAX_BYTES + 1, 20), (200 * KIB, 100 * KIB), (3 * MIB // 2, 20)]
)
def test_an_append_sends_its_bytes(run: Run, size: int, added: int, theirs: bytes) -> None:
    async def scene(laptop: Laptop) -> None:
        old, ours = CONTENT[:size], CONTENT[size : size + added]
        if theirs:
            old, ours = text(old), text(ours)
        await leave_with(laptop, old)
        await append(laptop.user, ours)
        if theirs:
            await append(laptop.office, theirs)
        assert await cost_of_return(laptop) < added + len(theirs) + OVERHEAD_BYTES
        await laptop.delivers(old + theirs + ours)

    run(scene)


@pytest.mark.parametrize("size", [full(CHUNK_BYTES - 5), full(CHUNK_BYTES + 5)])
def test_an_append_near_the_end_of_a_chunk(run: Run, size: int) -> None:
    async def scene(laptop: Laptop) -> None:
        file = await laptop.office.create(BIG, 0o644)
        await file.write(size - len(OLD), OLD)
        await file.fsync()
        await (await laptop.user.open(BIG)).close()
        laptop.order(Order.DISCONNECT)
        await append(laptop.user, LINE)
        assert await cost_of_return(laptop) < OVERHEAD_BYTES
        assert await file.read(size - len(OLD), MIB) == OLD + LINE

    run(scene)


def test_an_append_takes_few_requests(run: Run, monkeypatch) -> None:
    send, requests = Sender.send, []

    async def counted(*arguments):
        with monkeypatch.context() as patch:
            patch.setattr(Counters, "count_request", lambda _, one: requests.append(one))
            return await send(*arguments)

    async def scene(laptop: Laptop) -> None:
        await leave_with(laptop, OLD)
        await append(laptop.user, LINE)
        monkeypatch.setattr(Sender, "send", counted)
        await cost_of_return(laptop)
        assert Counter(type(one).__name__ for one in requests) == Counter(
            ["BeginLog", "CreateUnnamed", "AssembleChunk", "WriteChunk", "Commit", "Reintegrate"]
            + 2 * ["Confirm", "GetLayout"]
        )

    run(scene)


def test_a_changed_beginning_is_a_conflict(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        await leave_with(laptop, OLD)
        await append(laptop.user, LINE)
        file = await laptop.office.open(BIG)
        await file.write(len(OLD) - 3, b"theirs")
        await file.close()
        await cost_of_return(laptop)
        names = sorted(one.name for one in await laptop.office.entries(()))
        found = [(await laptop.office.read_all((name,)))[1] for name in names]
        assert found == [OLD[:-3] + b"theirs", OLD + LINE]

    run(scene)


@pytest.mark.parametrize("theirs", [b"", b"theirs\n"])
def test_the_whole_file_is_sent_if_the_servers_copy_nothing(run: Run, monkeypatch, theirs) -> None:
    async def refuse(*_: object) -> None:
        raise TideError(Code.NOT_SUPPORTED)

    monkeypatch.setattr(ChunkWriter, "assemble", refuse)
    monkeypatch.setattr(ChunkWriter, "clone", refuse)
    monkeypatch.setattr(ChunkReader, "fingerprints", refuse)

    async def scene(laptop: Laptop) -> None:
        await leave_with(laptop, OLD)
        await append(laptop.user, LINE)
        if theirs:
            await append(laptop.office, theirs)
        assert await cost_of_return(laptop) > len(OLD)
        await laptop.delivers(OLD + theirs + LINE)

    run(scene)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("word", [full("CloneChunk"), full("WriteChunk"), "Commit", "Reintegrate"])
def test_an_interrupted_merge_applies_once(run: Run, word: str, is_killed: bool) -> None:
    async def scene(laptop: Laptop) -> None:
        await leave_with(laptop, OLD)
        await append(laptop.user, LINE)
        await append(laptop.office, b"theirs\n")
        laptop.order(Order.NONE)
        await laptop.stage.seen("laptop>", f"{word}#")
        await (laptop.restart() if is_killed else laptop.go_away())
        await laptop.delivers(OLD + b"theirs\n" + LINE)

    run(scene)


def test_appends_leave_no_chunks_behind(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        cluster = laptop.stage.cluster
        await leave_with(laptop, OLD)
        for _ in range(10):
            laptop.order(Order.DISCONNECT)
            await append(laptop.user, LINE)
            assert await cost_of_return(laptop) < OVERHEAD_BYTES
            assert len(cluster.chunkservers[0].chunks()) <= 3
        await laptop.delivers(OLD + 10 * LINE)
        await until(lambda: not what_is_left(cluster))
        assert len(cluster.chunkservers[0].chunks()) == 1

    run(scene)
