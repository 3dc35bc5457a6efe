"""Data removed from a long file disappears at once on every mount, and its chunks are freed."""

import pytest
import trio
from tidefs.client.modes import MODES
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.metaserver.state.tables import chunks

from ..harness.inside import check_state
from ..harness.stage import Stage, play
from ..harness.user import OpenFile, User

PATH = (b"file",)
CHUNKS = 4
SIZE = (CHUNKS - 1) * CHUNK_BYTES + 3
SOON_S = 30.0
"""Garbage is retained for a grace period, in case it is still referenced."""


async def emptied(file: OpenFile) -> None:
    await file.truncate(0)
    await file.truncate(SIZE)


async def a_hole(file: OpenFile) -> None:
    await file.make_hole(0, SIZE, extend=False)


@pytest.mark.parametrize("mode", sorted(MODES))
@pytest.mark.parametrize("change", [emptied, a_hole])
def test_the_metaserver_dies_before_it_has_deleted_the_chunks(mode, change, monkeypatch):
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", 1)

    async def words(user: User) -> list[bytes]:
        file = await user.open(PATH)
        try:
            return [await file.read(index * CHUNK_BYTES, 3) for index in range(CHUNKS)]
        finally:
            await file.close()

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        file = await user.create(PATH, 0o644)
        for index in range(CHUNKS):
            await file.write(index * CHUNK_BYTES, b"old")
        await file.close()
        assert await words(other) == [b"old"] * CHUNKS
        file = await user.open(PATH)
        await change(file)
        await file.write(2 * CHUNK_BYTES, b"new")
        await file.close()
        leader = stage.leader()
        stage.restart(leader)
        for reader in (other, user):
            assert await words(reader) == [bytes(3), bytes(3), b"new", bytes(3)]
        await trio.sleep(SOON_S)
        check_state(stage.cluster)

    play(scene)
