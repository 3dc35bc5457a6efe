"""A file is removed or rewritten while the batch that publishes it is being prepared."""

import pytest
from tidefs.fs.messages.leases import Confirm
from tidefs.fs.messages.modlog import BeginLog, Reintegrate

from .conftest import Link, laptops

OLD = b"old"


@pytest.mark.parametrize("moment", [Confirm, BeginLog])
@pytest.mark.parametrize("size", [3_000, 40_000])
@pytest.mark.parametrize("action", ["remove", "extend"])
async def test_the_servers_get_only_versions_that_existed(
    autojump_clock, monkeypatch, action, size, moment
):
    """Confirm comes before the bytes are read, and BeginLog after that."""
    first, second = b"1" * size, b"2" * 2 * size
    exchange, published, is_pending = Link.exchange, [], True

    async def interfering(link, request, *arguments, **named):
        nonlocal is_pending
        if isinstance(request, moment) and is_pending:
            is_pending = False
            await (anna.remove("/file") if action == "remove" else anna.put("/file", second))
        reply = await exchange(link, request, *arguments, **named)
        if isinstance(request, Reintegrate):
            published.append(anna.cluster.content(inode))
        return reply

    async with laptops("anna", "bert") as (anna, bert):
        await bert.put("/file", OLD)
        inode = (await bert.look("/file")).inode
        await bert.user.open((b"file",))  # the inode stays readable after the removal
        await anna.leave()
        await anna.put("/file", first)
        monkeypatch.setattr(Link, "exchange", interfering)
        await anna.come_back()
        assert not is_pending
        assert all(content in (OLD, first, second) for content in published)
        assert await anna.tree() == ({} if action == "remove" else {"/file": second})
        assert not anna.conflicts()
