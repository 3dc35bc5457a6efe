"""Losing a session with many overwritten files does not cost the leader its term."""

import trio
from tidefs.metaserver.sessions.failed_writers import FailedWriters
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State

INODES = 5_000


async def test_other_tasks_run_while_the_overwritten_files_are_scanned(nursery, monkeypatch):
    turns = []

    async def count():
        while True:
            turns.append(None)
            await trio.lowlevel.checkpoint()

    nursery.start_soon(count)
    state = State(MemoryKeyValue())
    monkeypatch.setattr(state, "overwritten_in", lambda session: range(INODES))
    await FailedWriters(state, None, None, None).before_expiry(1)
    assert len(turns) >= INODES // 200
