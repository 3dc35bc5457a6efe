"""A file that is open under a lease outlasts its deletion while its mount is unreachable."""

import pytest
import trio
from tidefs.fs.limits import KIB, SESSION_KEEPALIVE_MS

from ..harness.inside import orphans
from ..harness.stage import play
from .outage_scenes import A, B, buffering, outage, save

KEEPALIVE_S = SESSION_KEEPALIVE_MS / 1000 + 0.5
DATA = b"o" * 40 * KIB


@pytest.mark.parametrize("origin", ["read lease", "write lease", "created"])
def test_a_file_that_another_client_deletes_stays_readable(origin):
    async def scene(stage):
        user, other = await buffering(stage, size=len(DATA)), await stage.mount("c1")
        path = (b"new",) if origin == "created" else A
        if origin == "read lease":
            await save(other, path := (b"theirs",), DATA)
            await user.read_all(path)
            await trio.sleep(KEEPALIVE_S)
        file = await (user.create(path, 0o644) if origin == "created" else user.open(path))
        if origin == "created":
            await file.write(0, DATA)
        await trio.sleep(KEEPALIVE_S)
        assert user.vfs.core.open_files.unannounced
        async with outage(stage):
            await other.unlink(path)
        assert await file.read(0, len(DATA)) == DATA
        await file.close()
        await trio.sleep(KEEPALIVE_S)
        assert not orphans(stage.cluster)

    play(scene)


def test_a_closed_file_is_not_retained():
    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        kept, closed = await user.open(A), await user.open(B)
        await trio.sleep(KEEPALIVE_S)
        await closed.close()
        await trio.sleep(KEEPALIVE_S)
        async with outage(stage):
            await other.unlink(A)
            await other.unlink(B)
            await trio.sleep(KEEPALIVE_S)
            assert len(orphans(stage.cluster)) == 1
        assert await kept.read(0, 1) == b"o"

    play(scene)
