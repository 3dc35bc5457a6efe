"""Checks that a temporary cluster has no chunk file once all its files are deleted."""

from collections.abc import Mapping
from pathlib import Path

import trio

from ....chunkserver.storage.chunk_format import CHUNKS
from ....fs.errors import TideError
from ....fs.messages.clients import CLIENTS_LISTED_MAX, EvictClient, ListClients
from ....fs.messages.snapshots import SetTrash
from ...admin.leader.session import open_session
from ...admin.leader.target import Target
from .model import CLUSTER, Check, Verdict

NO_LEAK = "no chunk file remains after all files are deleted"
DELETED_MAX_S = 90
"""Longer than a dead client's session and the garbage collection of its chunks together."""
POLL_S = 0.5
FILES_SHOWN = 3
ALL_VOLUMES = 0


async def check_no_chunks(target: Target, data: Mapping[str, Path]) -> Check:
    """Wait for the deletion of all chunk files. ``data``: the chunkservers' directories, by name.

    The trash and the silent sessions of killed clients retain files by design, so both are
    ended."""
    left: list[str] = []
    try:
        async with open_session(target, target.metaserver_addresses()) as session:
            await session.call(SetTrash(ALL_VOLUMES, 0))
            deadline_s = trio.current_time() + DELETED_MAX_S
            while left := await trio.to_thread.run_sync(_chunk_files, data):
                if trio.current_time() > deadline_s:
                    break
                for client in (await session.call(ListClients(0, CLIENTS_LISTED_MAX))).sessions:
                    if client.silent:
                        await session.call(EvictClient(client.session))
                await trio.sleep(POLL_S)
    except TideError as error:
        return Check(CLUSTER, NO_LEAK, Verdict.UNKNOWN, 0, str(error))
    if not left:
        return Check(CLUSTER, NO_LEAK, Verdict.PASSED, len(data))
    shown = ", ".join(left[:FILES_SHOWN])
    detail = f"{len(left):,} chunk files remain after {DELETED_MAX_S} s, such as {shown}"
    return Check(CLUSTER, NO_LEAK, Verdict.VIOLATED, len(left), detail)


def _chunk_files(data: Mapping[str, Path]) -> list[str]:
    return [
        f"{path.name} on {name}"
        for name, directory in data.items()
        for path in directory.glob(f"{CHUNKS}/*/*")
    ]
