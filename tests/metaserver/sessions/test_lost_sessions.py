"""Losing a session with many write leases does not cost the leader its term."""

from types import SimpleNamespace

import trio
from tidefs.metaserver.sessions.failed_writers import FailedWriters
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State

INODES = 5_000


async def test_other_tasks_run_while_the_write_leases_are_scanned(nursery):
    turns = []

    async def count():
        while True:
            turns.append(None)
            await trio.lowlevel.checkpoint()

    nursery.start_soon(count)
    leases = SimpleNamespace(exclusive_to=lambda session: range(INODES))
    await FailedWriters(State(MemoryKeyValue()), None, leases, None).before_expiry(1)
    assert len(turns) >= INODES // 200
