"""Free space as df(1) shows it, and how long the value is cached."""

from functools import partial

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import Space
from tidefs.tests.client.locks.lock_calls import ME


@pytest.mark.parametrize("mode", ["strict", "afs"])
@pytest.mark.parametrize("asked_before", [False, True])
async def test_space_freed_soon_after_a_change_is_seen(
    autojump_clock, cluster, on, mode, asked_before
):
    """The last close is reported shortly after an unlink, and only then is the space freed."""
    async with on(mode) as mount:
        before, after = (Space(1 << 40, free_bytes, 10) for free_bytes in (1 << 30, 2 << 30))
        mount.meta._space = lambda _, was_refused: before
        if asked_before:
            await mount.statfs(1)
        await mount.mknod(1, b"file", Kind.FILE, 0o644, 0, ME)
        await mount.unlink(1, b"file")
        assert await mount.statfs(1) == before
        mount.meta._space = lambda _, was_refused: after
        assert await mount.statfs(1) == after
        await trio.sleep(4)
        ask = partial(mount.known_to_answer, "statfs", 1)
        assert await mount.statfs(1) == ask() == ask()
