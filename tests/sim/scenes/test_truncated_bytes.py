"""Truncated data never reappears: the range reads as zeros when the file grows again."""

import pytest
from tidefs.client.modes import MODES
from tidefs.fs.limits import CHUNK_BYTES

from ..harness.stage import Stage, play
from ..harness.user import OpenFile, User

PATH = (b"file",)
END, LENGTH = 100_000, 200_000


async def by_a_write_further_on(file: OpenFile) -> None:
    await file.write(CHUNK_BYTES, b"new")


async def by_a_write_near_by(file: OpenFile) -> None:
    await file.write(LENGTH, b"new")


async def by_its_size(file: OpenFile) -> None:
    await file.truncate(LENGTH)


@pytest.mark.parametrize("mode", sorted(MODES))
@pytest.mark.parametrize("extend", [by_a_write_further_on, by_a_write_near_by, by_its_size])
def test_a_reader_of_the_truncated_file_sees_zeros_after_it_grows(mode, extend):
    """The chunkserver still has the data, and the reader has cached its location."""

    async def read(user: User, offset: int) -> bytes:
        file = await user.open(PATH)
        try:
            return await file.read(offset, LENGTH - END)
        finally:
            await file.close()

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        file = await other.create(PATH, 0o644)
        await file.write(0, b"o" * LENGTH)
        await file.truncate(END)
        await file.close()
        assert await read(user, 0) == b"o" * END
        file = await user.open(PATH)
        await extend(file)
        await file.close()
        for reader in (user, other):
            assert await read(reader, END) == bytes(LENGTH - END)

    play(scene)
