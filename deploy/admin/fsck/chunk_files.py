"""Finds the files that have or share a chunk, and their paths in snapshots."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

import trio

from ....fs.errors import Code, TideError
from ....fs.messages.check import ListChunkFiles
from ....fs.messages.snapshots import ListSnapshots
from ..leader.leader_client import LeaderClient
from ..leader.paths import Directories, directory_path, shown
from ..tasks import run_all

SEARCH_TIMEOUT_S = 30.0
"""A snapshot without back references needs a scan of all directory entries."""


async def files_of(leader: LeaderClient, known: Mapping[int, int]) -> dict[int, list[int]]:
    """The inodes of the files of each chunk. ``known``: by handle, the inode that a check has
    named, or 0. It stands for all files if the leader lists none."""
    found = {handle: [inode] for handle, inode in known.items() if inode}

    async def read(handle: int) -> None:
        page = await leader.call(ListChunkFiles(handle))
        inodes = {*page.inodes}
        while page.after:
            page = await leader.call(ListChunkFiles(handle, page.after))
            inodes.update(page.inodes)
        found[handle] = sorted(inodes) or found[handle]

    try:
        await run_all([partial(read, handle) for handle in found])
    except TideError as error:
        if error.code is not Code.WRONG_ROLE:
            raise
    return found


async def snapshot_paths(leader: LeaderClient, inodes: Collection[int]) -> dict[int, list[str]]:
    """The paths of these inodes in all snapshots, as far as they are found within the timeout."""
    found: dict[int, list[str]] = {}
    if not inodes:
        return found
    with trio.move_on_after(SEARCH_TIMEOUT_S), suppress(TideError):
        for snapshot in (await leader.call(ListSnapshots())).snapshots:
            with suppress(TideError):  # the snapshot was removed meanwhile
                directories = Directories(leader, snapshot.directory, snapshot.number)
                if names := await directories.names_of(inodes):
                    above = (await directory_path(leader, snapshot.directory)).rstrip("/")
                    top = f"{above}/.snapshots/{shown(snapshot.name)}"
                    for inode, paths in names.items():
                        found.setdefault(inode, []).append(top + shown(min(paths)))
    return found
