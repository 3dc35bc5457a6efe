"""Finds the paths that files have in snapshots."""

from collections.abc import Collection
from contextlib import suppress

import trio

from ...fs.errors import TideError
from ...fs.messages.snapshots import ListSnapshots
from ..admin.leader.leader_client import LeaderClient
from ..admin.leader.paths import Directories, directory_path, shown

TIMEOUT_S = 30.0
"""A snapshot without back references needs a scan of all directory entries."""


async def snapshot_paths(leader: LeaderClient, inodes: Collection[int]) -> dict[int, list[str]]:
    """The paths of these inodes in all snapshots, as far as they are found within the timeout."""
    found: dict[int, list[str]] = {}
    if not inodes:
        return found
    with trio.move_on_after(TIMEOUT_S), suppress(TideError):
        for snapshot in (await leader.call(ListSnapshots())).snapshots:
            with suppress(TideError):  # the snapshot was removed meanwhile
                directories = Directories(leader, snapshot.directory, snapshot.number)
                if names := await directories.names_of(inodes):
                    above = (await directory_path(leader, snapshot.directory)).rstrip("/")
                    top = f"{above}/.snapshots/{shown(snapshot.name)}"
                    for inode, paths in names.items():
                        found.setdefault(inode, []).append(top + shown(min(paths)))
    return found
