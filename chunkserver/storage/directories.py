"""Replaces the directories of a store that are missing or unreadable, and sets damage aside.

Such a directory costs the replicas that were in it, which the cluster copies again. It must not
also keep the server from starting, or from storing the chunks that belong there.
"""

import logging
from itertools import count

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from .chunk_format import CHUNKS, DAMAGED, DIRECTORIES, INCOMING, chunk_directory

log = logging.getLogger(__name__)


def is_reachable(disk: Disk, path: str) -> bool:
    """Whether a name exists, in a directory that can be read. Raises ACCESS_DENIED."""
    try:
        return disk.exists(path)
    except TideError as error:
        if error.code is Code.ACCESS_DENIED:
            raise
        return False


async def prepare(disk: Disk) -> None:
    """Before a start: remove the staged chunks, and create the directories that are missing."""
    for name in await names_or_replace(disk, INCOMING):
        disk.remove(f"{INCOMING}/{name}")
    present = {f"{CHUNKS}/{name}" for name in await names_or_replace(disk, CHUNKS)}
    if missing := sorted({*map(chunk_directory, range(DIRECTORIES))} - present):
        log.warning("%d directories of chunks are missing, such as %s", len(missing), missing[0])
        for directory in missing:
            disk.make_directory(directory)
        await disk.sync_directory(CHUNKS)


async def names_or_replace(disk: Disk, directory: str) -> list[str]:
    """List a directory. If it is missing or damaged, replace it durably by an empty one."""
    try:
        return disk.names(directory)
    except TideError as error:
        if error.code is Code.ACCESS_DENIED:
            raise
        # If the root cannot be listed either, the cause is the disk, or a lack of descriptors.
        disk.names("")
        log.warning("%s is replaced by an empty directory: %s", directory, error)
    parent = directory.rpartition("/")[0]
    if parent:
        await names_or_replace(disk, parent)
    if disk.exists(directory):
        await set_aside(disk, directory)
    disk.make_directory(directory)
    await disk.sync_directory(parent)
    return []


async def set_aside(disk: Disk, path: str) -> None:
    """Move a damaged file or directory into the directory DAMAGED. The caller syncs its parent."""
    name = path.rpartition("/")[2]
    if path == DAMAGED:
        disk.rename(path, _unused(disk, name))
        return
    if not disk.exists(DAMAGED):
        disk.make_directory(DAMAGED)
    await names_or_replace(disk, DAMAGED)
    if disk.exists(path):  # else another task was faster
        disk.rename(path, _unused(disk, f"{DAMAGED}/{name}"))
        await disk.sync_directory(DAMAGED)


def _unused(disk: Disk, path: str) -> str:
    paths = (f"{path}.{number}" if number else path for number in count())
    return next(found for found in paths if not disk.exists(found))
