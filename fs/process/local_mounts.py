"""Asks the mounts of this machine to send their buffered changes: the sync(2) that FUSE lacks.

Each mount listens on an abstract socket (unix(7)), which any user may reach, as any user may call
sync(2). A connection is the request. The mount sends a byte at intervals while its servers answer,
and closes the connection when it has finished.
"""

import os
import re
from contextlib import suppress
from pathlib import Path

import trio
import xxhash

from ..limits import MOUNT_SYNC_SILENCE_MS, MOUNT_SYNC_TIMEOUT_MS

_PREFIX = "tidefs-sync-"


def sync_address(cluster: str) -> str:
    """The address for the mount that this process serves."""
    return f"\0{_PREFIX}{_digest(cluster)}-{os.getpid()}"


def _digest(cluster: str) -> str:
    return xxhash.xxh64_hexdigest(cluster.encode())


async def sync_mounts(cluster: str | None = None) -> list[int]:
    """Sync the mounts of one cluster, or of all. Return the processes that have not finished."""
    try:
        sockets = Path("/proc/net/unix").read_text(errors="replace")  # noqa: ASYNC240 - no disk
    except OSError:
        return []
    wanted = "[0-9a-f]+" if cluster is None else _digest(cluster)
    left = dict(re.findall(rf" @({_PREFIX}{wanted}-([0-9]+))$", sockets, re.MULTILINE))

    async def sync(name: str) -> None:
        with trio.move_on_after(MOUNT_SYNC_SILENCE_MS / 1000) as silence:
            with suppress(OSError), trio.socket.socket(trio.socket.AF_UNIX) as mount:
                await mount.connect(f"\0{name}")
                while await mount.recv(1):
                    silence.deadline = trio.current_time() + MOUNT_SYNC_SILENCE_MS / 1000
            del left[name]

    with trio.move_on_after(MOUNT_SYNC_TIMEOUT_MS / 1000):
        async with trio.open_nursery() as nursery:
            for name in list(left):
                nursery.start_soon(sync, name)
    return sorted(map(int, left.values()))
