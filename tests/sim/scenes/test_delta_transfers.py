"""Whole-file mounts transfer only the changed data, and always end up with the correct contents."""

import os
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.chunkserver import requests
from tidefs.client.servers.chunks.reader import ChunkReader
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import NewAttributes
from tidefs.client.wholefile.delta import receive, send
from tidefs.fs import fingerprints
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import BUFFERED_FILE_MAX_BYTES, CHUNK_BYTES, KIB, MIB
from tidefs.fs.messages.chunk import AssembleChunk, GetChunkRanges, GetFingerprints

from ..harness.checkers.disconnection import all_conflicts, all_sent, met_servers
from ..harness.network import SimulatedStream
from ..harness.ports import SimulatedRandomness
from ..harness.stage import Stage, play
from ..harness.user import User

FILE, TEMPORARY, BACKUP = (b"file",), (b".file.new",), (b"file~",)
OLD = random.Random(1).randbytes(3 * MIB)
INSERTED = OLD[:MIB] + b"i" * 100 + OLD[MIB:]
FEW_BYTES = 400 * KIB

Save = Callable[[User, bytes], Awaitable[None]]


@pytest.fixture
def traffic(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """The bytes on the network, by ``from HOST`` and ``to HOST``."""
    counted: Counter[str] = Counter()
    post = SimulatedStream._post

    def counting(stream: SimulatedStream, packet: bytes) -> None:
        counted.update({f"from {stream.host}": len(packet), f"to {stream.peer.host}": len(packet)})
        post(stream, packet)

    monkeypatch.setattr(SimulatedStream, "_post", counting)
    return counted


async def create(user: User, path: tuple[bytes], content: bytes, offset: int = 0) -> None:
    file = await user.create(path, 0o644)
    await file.write(offset, content)
    await file.close()


async def in_place(user: User, content: bytes) -> None:
    file = await user.open(FILE, os.O_RDWR | os.O_TRUNC)
    await file.write(0, content)
    await file.close()


async def by_rename(user: User, content: bytes) -> None:
    await create(user, TEMPORARY, content)
    await user.rename(TEMPORARY, FILE, 0)


async def as_vim(user: User, content: bytes) -> None:
    await user.rename(FILE, BACKUP, 0)
    await create(user, FILE, content)
    await user.unlink(BACKUP)


SAVES = [in_place, by_rename, as_vim]


async def read(user: User) -> bytes:
    return (await user.read_all(FILE))[1]


def same(found: bytes, expected: bytes) -> bool:
    """Compare without the diff of several megabytes that pytest would compute."""
    return found == expected


async def mounts(stage: Stage, mode: str = "coda", content: bytes = OLD) -> tuple[User, User]:
    """A writer and a reader that have cached the file."""
    writer, reader = await stage.mount("writer", mode), await stage.mount("reader", mode)
    await create(await stage.mount("office"), FILE, content)
    for user in (writer, reader):
        assert same(await read(user), content)
    return writer, reader


@asynccontextmanager
async def offline(stage: Stage, host: str = "writer") -> AsyncIterator[None]:
    network, servers = stage.cluster.network, stage.cluster.servers()
    for server in servers:
        network.block(host, server.host, hold=False)
        network.block(server.host, host, hold=False)
    disconnection = stage.cluster.mounts[host].disconnection
    assert disconnection is not None
    while not disconnection.servers.emulates:
        await disconnection.servers.changed.wait()
    yield
    for server in servers:
        network.open(host, server.host)
        network.open(server.host, host)
    await met_servers(stage.cluster, host)
    await all_sent(stage.cluster)


def saved(user: User) -> dict[str, int]:
    return user.vfs.core.meta.counters.delta_saved_bytes


@pytest.mark.parametrize("mode", ["afs", "coda"])
@pytest.mark.parametrize("save", SAVES)
def test_a_save_transfers_what_changed(save: Save, mode: str, traffic: Counter[str]) -> None:
    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage, mode)
        traffic.clear()
        await save(writer, INSERTED)
        assert same(await read(reader), INSERTED)
        assert traffic["from writer"] < FEW_BYTES
        assert traffic["to reader"] < FEW_BYTES
        for count in (saved(writer)["upload"], saved(reader)["fetch"]):
            assert len(OLD) - FEW_BYTES < count < len(OLD)

    play(scene)


def test_the_seeds_of_fingerprints_are_random(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn: list[int] = []
    used: set[int] = set()
    below, query = SimulatedRandomness.below, ChunkReader.fingerprints

    def drawing(randomness: SimulatedRandomness, limit: int) -> int:
        drawn.append(below(randomness, limit))
        return drawn[-1]

    def querying(reader, location, offset, length, seed):
        used.add(seed)
        return query(reader, location, offset, length, seed)

    monkeypatch.setattr(SimulatedRandomness, "below", drawing)
    monkeypatch.setattr(ChunkReader, "fingerprints", querying)

    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        await by_rename(writer, INSERTED)
        assert same(await read(reader), INSERTED)
        assert len(used) == 2, "one for the upload, and one for the fetch"
        assert used <= {*drawn}

    play(scene)


@pytest.mark.parametrize("save", SAVES)
def test_offline_saves_transfer_what_changed(save: Save, traffic: Counter[str]) -> None:
    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        async with offline(stage):
            await save(writer, INSERTED[:-1])
            await save(writer, INSERTED)
            traffic.clear()
        assert same(await read(reader), INSERTED)
        assert traffic["from writer"] < FEW_BYTES
        assert traffic["to reader"] < FEW_BYTES

    play(scene)


def test_a_conflict_copy_is_sent_as_a_delta(traffic: Counter[str]) -> None:
    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        async with offline(stage):
            await in_place(writer, INSERTED)
            await in_place(reader, OLD + b"theirs")
            traffic.clear()
        assert traffic["from writer"] < FEW_BYTES
        ((_, conflict),) = all_conflicts(stage.cluster)
        assert same((await reader.read_all((conflict.ours[1:].encode(),)))[1], INSERTED)
        assert same(await read(reader), OLD + b"theirs")

    play(scene)


def test_a_cached_basis_is_retained_after_its_removal_is_detected(traffic: Counter[str]) -> None:
    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        old = (await reader.look(FILE)).inode
        await by_rename(writer, INSERTED)
        await writer.sync_directory(())
        await trio.sleep(60)
        with pytest.raises(TideError, match="no longer exists"):
            await settled(reader.vfs.getattr(old, None))
        traffic.clear()
        assert same(await read(reader), INSERTED)
        assert traffic["to reader"] < FEW_BYTES

    play(scene)


def test_a_reader_closes_the_replaced_file_and_opens_the_new_one(traffic: Counter[str]) -> None:
    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage, "afs")
        old = await reader.open(FILE)
        await by_rename(writer, INSERTED)
        await reader.look(FILE)
        assert not (await old.attributes()).links
        await old.close()
        traffic.clear()
        assert same(await read(reader), INSERTED)
        assert traffic["to reader"] < FEW_BYTES

    play(scene)


def test_the_writer_needs_no_cached_basis(traffic: Counter[str]) -> None:
    old = random.Random(2).randbytes(BUFFERED_FILE_MAX_BYTES + MIB)

    async def scene(stage: Stage) -> None:
        office, writer = await stage.mount("office"), await stage.mount("writer", "afs")
        await create(office, FILE, old)
        await writer.look(FILE)
        await by_rename(writer, b"first" + old)
        assert same(await read(office), b"first" + old)
        assert traffic["from writer"] < FEW_BYTES

    play(scene)


@pytest.mark.parametrize("save", [in_place, by_rename])
def test_unrelated_content_is_not_fingerprinted(save: Save) -> None:
    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        other = random.Random(3).randbytes(len(OLD))
        await save(writer, other)
        assert same(await read(reader), other)
        for user in (writer, reader):
            assert not user.vfs.core.meta.counters.round_trips["GetFingerprints"]

    play(scene)


@pytest.mark.parametrize("unknown", [GetFingerprints, AssembleChunk, GetChunkRanges])
def test_a_request_that_servers_do_not_know(unknown: type, monkeypatch: pytest.MonkeyPatch) -> None:
    handle = requests.Service.handle
    refused = []

    def refusing(service: requests.Service, incoming: requests.Incoming) -> object:
        if isinstance(incoming.request, unknown):
            refused.append(incoming.request)
            raise TideError(Code.UNKNOWN_METHOD, unknown.__name__)
        return handle(service, incoming)

    monkeypatch.setattr(requests.Service, "handle", refusing)
    monkeypatch.setattr(receive, "SPARSE_MIN_BYTES", MIB)
    monkeypatch.setattr("tidefs.client.wholefile.transfer.SPARSE_MIN_BYTES", MIB)

    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        await by_rename(writer, INSERTED)
        assert same(await read(reader), INSERTED)
        assert refused

    play(scene)


def test_without_the_library_files_are_sent_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fingerprints, "IS_AVAILABLE", False)

    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        await in_place(writer, INSERTED)
        assert same(await read(reader), INSERTED)
        assert saved(writer) == saved(reader) == {"upload": 0, "fetch": 0}

    play(scene)


@pytest.mark.parametrize("side", [send, receive])
def test_a_basis_changes_after_the_comparison(side, monkeypatch: pytest.MonkeyPatch) -> None:
    compare = side.compare

    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        spoiler = reader if side is receive else await stage.mount("other")
        basis = await spoiler.open(FILE)

        async def then_spoil(*arguments):
            result = await compare(*arguments)
            await basis.write(2 * MIB, b"spoiled")
            await basis.fsync()
            return result

        monkeypatch.setattr(side, "compare", then_spoil)
        await by_rename(writer, INSERTED)
        assert same(await read(reader), INSERTED)
        assert same(await basis.read(2 * MIB, 7), b"spoiled")

    play(scene)


def edited(content: bytes, numbers: random.Random) -> bytes:
    """The content after a few insertions, deletions, replacements, moves, repeats and runs of
    zeros."""
    for _ in range(numbers.randint(1, 4)):
        at = numbers.choice((0, len(content), *numbers.sample(range(len(content)), 4)))
        length = numbers.choice((1, 100, 5_000, 200_000))
        before, middle, after = content[:at], content[at : at + length], content[at + length :]
        new = numbers.randbytes(length)
        content = b"".join(
            numbers.choice(
                [
                    (before, new, middle, after),
                    (before, after),
                    (before, new, after),
                    (middle, before, after),
                    (before, middle * 3, after),
                    (before, bytes(length), after),
                ]
            )
        )
    return content


@pytest.mark.full
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 12))]
)
def test_random_edits(seed: int) -> None:
    numbers = random.Random(seed)

    async def scene(stage: Stage) -> None:
        writer, reader = await mounts(stage)
        content = OLD
        for _ in range(4):
            content, save = edited(content, numbers), numbers.choice(SAVES)
            if numbers.random() < 0.3:
                async with offline(stage):
                    await save(writer, content)
            else:
                await save(writer, content)
            assert same(await read(reader), content)
        assert same(await read(await stage.mount("fresh")), content)
        assert min(saved(writer)["upload"], saved(reader)["fetch"]) > len(OLD)

    play(scene, chunkservers=3, replicas=2)


def test_bytes_move_across_the_end_of_a_chunk_of_a_sparse_file(traffic: Counter[str]) -> None:
    start = CHUNK_BYTES - 2 * MIB

    async def scene(stage: Stage) -> None:
        writer, reader = await stage.mount("writer", "afs"), await stage.mount("reader", "afs")
        await create(writer, FILE, OLD, start)
        await (await reader.open(FILE)).close()
        assert traffic["to reader"] < len(OLD) + FEW_BYTES, "the hole is not fetched"
        traffic.clear()
        file = await writer.open(FILE)
        await file.write(start, INSERTED)
        await file.close()
        file = await reader.open(FILE)
        pieces = [await file.read(start + at * MIB, MIB) for at in range(-1, 4)]
        assert same(b"".join(pieces), bytes(MIB) + INSERTED)
        assert max(traffic["from writer"], traffic["to reader"]) < 2 * FEW_BYTES

    play(scene)


@pytest.mark.parametrize("theirs", [b"", b"in our hole"])
def test_sparse_files_are_compared_by_their_data(theirs: bytes, traffic: Counter[str]) -> None:
    size = 16 * MIB

    async def make(user: User, more: bytes) -> None:
        file = await user.create(FILE, 0o644)
        await file.write(MIB, b"both")
        await file.write(size - MIB, b"both")
        if more:
            await file.write(size // 2, more)
        await file.close()
        await user.change(FILE, NewAttributes(size=size))

    async def scene(stage: Stage) -> None:
        writer, office = await stage.mount("writer", "coda"), await stage.mount("office")
        await writer.entries(())
        async with offline(stage):
            await make(writer, b"")
            await make(office, theirs)
        assert len(all_conflicts(stage.cluster)) == bool(theirs)
        assert traffic["to writer"] < 4 * MIB

    play(scene)
