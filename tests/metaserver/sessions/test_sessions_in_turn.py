"""A client whose session is lost begins another one on the same connection."""

import pytest
from tidefs.fs.messages import meta

from ..lease_holder import LeaseHolder
from ..live import Metaserver


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def test_closing_the_first_session_does_not_affect_the_second(server):
    ann = await LeaseHolder.begin(server)
    inode = await ann.create("file")
    first = ann.session
    opened = await ann.peer.call(meta.OpenSession(b"n" * 16, "here", 1, leases=True))
    ann.session, ann.sequence = opened.session, 0
    await ann.call(meta.CloseSession(first))
    assert await ann.leased(inode)
    bob = await LeaseHolder.begin(server)
    await bob.change(meta.SetAttributes(inode, mode=0o600))
    assert ann.recalled == [[inode]]
    ann.peer.close("gone")
    await bob.call(meta.CloseSession(bob.session))
    assert (await (await LeaseHolder.begin(server)).leased(inode)).mode == 0o600
