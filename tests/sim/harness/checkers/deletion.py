"""The end of a run with clones: once all files and snapshots are deleted, no chunk file remains."""

import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.snapshots import ListSnapshots, RemoveSnapshot

from ..cluster import Cluster
from ..user import User
from .conditions import ViolationError
from .model import Path

DELETED_MAX_S = 60.0
POLL_S = 1.0


async def delete_everything(user: User, *, snapshots_first: bool) -> None:
    """Remove all snapshots and regular files."""
    steps = _remove_snapshots, _remove_files
    for step in steps if snapshots_first else reversed(steps):
        await step(user)


async def _remove_snapshots(user: User) -> None:
    call = user.vfs.core.meta.call
    for snapshot in (await call(ListSnapshots())).snapshots:
        await call(RemoveSnapshot(snapshot.directory, snapshot.name))


async def _remove_files(user: User, directory: Path = ()) -> None:
    for entry in await user.entries(directory):
        path = (*directory, entry.name)
        kind = (await user.look(path)).kind
        if kind is Kind.DIRECTORY:
            await _remove_files(user, path)
        elif kind is Kind.FILE:
            await user.unlink(path)


async def check_no_chunk_files(cluster: Cluster) -> None:
    """Wait until the disks of all chunkservers are empty; a timeout is a violation."""
    left: dict[str, list[int]] = {}
    with trio.move_on_after(DELETED_MAX_S):
        while True:
            left = {one.host: sorted(one.chunks()) for one in cluster.chunkservers}
            if not any(left.values()):
                return
            await trio.sleep(POLL_S)
    raise ViolationError(f"everything is deleted, and chunk files remain: {left}")
