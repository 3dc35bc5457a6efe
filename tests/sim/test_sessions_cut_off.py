"""An ``afs`` mount that is partitioned for longer than its session lease during a close."""

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS

from .stage import Stage, play
from .user import User

PATH = (b"file",)
LEASE_S = SESSION_LEASE_MS / 1000
SOON_S = 1.0


async def put(user: User, data: bytes) -> None:
    file = await user.open(PATH)
    await file.truncate(0)
    await file.write(0, data)
    await file.close()


async def content(user: User) -> bytes:
    return (await user.read_all(PATH))[1]


@pytest.mark.parametrize("length", [100, 100_000])
@pytest.mark.parametrize("replaced", [False, True])
def test_published_data_that_was_replaced_does_not_reappear(length, replaced):
    """The reply is lost, so the publication is in doubt, but another mount has already seen it."""
    mine, theirs = b"m" * length, b"t" * length

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "afs"), await stage.mount("c1", "afs")
        await (await user.create(PATH, 0o644)).close()
        await put(other, b"old")
        errors: list[Code] = []

        async def close() -> None:
            try:
                await put(user, mine)
            except TideError as error:
                errors.append(error.code)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(close)
            await stage.seen("c0>m1", "Publish#")
            with stage.kept_back("m1", "c0"):
                await trio.sleep(SOON_S)
                assert await content(other) == mine
                if replaced:
                    await put(other, theirs)
                await trio.sleep(2 * LEASE_S)
        assert errors == [Code.SESSION_EXPIRED] * replaced
        for each in (user, other):
            assert await content(each) == (theirs if replaced else mine)

    play(scene)
