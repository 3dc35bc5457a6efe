"""A batch whose reply was lost is resent after other sessions have made changes."""

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate

from .lease_holder import LeaseHolder
from .live import Metaserver, until
from .sessions.waiting_requests import Task, kept_waiting, mode


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def test_retried_batch_gets_no_lease_on_an_inode_changed_by_another_session(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await server.client()
    log = await ann.change(BeginLog(0))
    create = meta.Create(1, b"file", Kind.FILE, 0o644, 0, 0, 0, True, False)
    made = BatchedChange(create.METHOD, unpack(pack(create)), 5, inode=log.first)
    batch = Reintegrate(log.log, 1, [made])
    await ann.change(batch)
    await bob.call(meta.GetAttributes(log.first))

    before = len(server.disk.syncs)
    server.disk.sync_gate = trio.Event()
    change = Task(nursery, bob.change, mode(log.first, 0o600))
    await until(lambda: len(server.disk.syncs) > before)
    again = Task(nursery, ann.change, batch)
    await kept_waiting(again, server)
    server.disk.sync_gate.set()
    await change.over()
    await again.over()
    ann.recalled.clear()
    await bob.change(mode(log.first, 0o640))
    assert ann.recalled == [], "it was not promised what others had changed meanwhile"
