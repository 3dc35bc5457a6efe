"""Removes the directory of the tests, also from the trash, with requests to the leader.

No mount caches the trash, so a mount would look up the whole path again for each name, and would
purge one name at a time.
"""

import os
from functools import partial

from ....fs.attributes import Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Lookup, RemoveDirectory, Unlink
from ....fs.snapshot_inodes import TRASH, TRASH_NAMES, split
from ...admin.leader.batching import RequestSender
from ...admin.leader.paths import entries_of
from ...admin.tasks import run_all

_NOT_VISIBLE = frozenset({Code.NO_ENTRY, Code.STALE_HANDLE, Code.ACCESS_DENIED})


async def remove_tree(leader: RequestSender, parent: int, name: str) -> None:
    """Remove a directory with its contents, if it exists. TideError."""
    top = await _find(leader, parent, os.fsencode(name))
    if top is not None:
        await _empty(leader, [top])
        await leader.call(RemoveDirectory(parent, os.fsencode(name)))


async def purge_tree(leader: RequestSender, root: int, name: str) -> None:
    """Purge a directory that was removed from ``root``, if the trash is visible. TideError."""
    for trash_name in TRASH_NAMES:
        trash = await _find(leader, root, trash_name)
        if trash is not None and split(trash)[0] == TRASH:
            for hour in (await entries_of(leader, trash)).values():
                await remove_tree(leader, hour.inode, name)


async def _empty(leader: RequestSender, directories: list[int]) -> None:
    """The requests for one level of the tree run concurrently."""
    below: list[int] = []
    removals: list[Unlink | RemoveDirectory] = []

    async def read(directory: int) -> None:
        for name, found in (await entries_of(leader, directory)).items():
            if found.kind is Kind.DIRECTORY:
                below.append(found.inode)
                removals.append(RemoveDirectory(directory, name))
            else:
                removals.append(Unlink(directory, name))

    await run_all([partial(read, directory) for directory in directories])
    if below:
        await _empty(leader, below)
    await run_all([partial(leader.call, removal) for removal in removals])


async def _find(leader: RequestSender, parent: int, name: bytes) -> int | None:
    try:
        return (await leader.call(Lookup(parent, name))).attributes.inode
    except TideError as error:
        if error.code not in _NOT_VISIBLE:
            raise
        return None
