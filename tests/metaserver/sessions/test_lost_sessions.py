"""Losing a session with many write leases does not cost the leader its term."""

from types import SimpleNamespace

import trio
from tidefs.metaserver.sessions.session_manager import SessionManager

INODES = 5_000


async def test_other_tasks_run_while_the_write_leases_are_scanned(nursery):
    turns = []

    async def count():
        while True:
            turns.append(None)
            await trio.lowlevel.checkpoint()

    nursery.start_soon(count)
    sessions = SimpleNamespace(
        leases=SimpleNamespace(exclusive_to=lambda session: range(INODES)),
        _state=SimpleNamespace(overwritten_in=lambda session: [], handles_of=lambda inode: []),
    )
    await SessionManager._mark_chunks_in_doubt(sessions, 1)
    assert len(turns) >= INODES // 200
