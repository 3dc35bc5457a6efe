"""Opens, initialises and inspects a cache directory."""

import logging
from contextlib import closing

from ...fs.errors import TideError
from ...fs.ports.disk import Disk, NoDescriptorError
from ...fs.ports.replace_file import replace_file
from ..cache_format import LOCAL_VERSIONS
from .adoption import find_all
from .cache_dir import IDENTITY
from .container import Container
from .container_files import DIRECTORY, KEPT, OPEN, Whole, free_quarantine_path, parts_of
from .directories import set_unreadable_aside
from .offline_work import OfflineWork
from .store import Containers, new_containers

log = logging.getLogger(__name__)

FORMAT = "TideFS cache 1"
IDENTITIES = (IDENTITY, f"{IDENTITY}.copy")
"""Without the copy, one damaged file would keep all offline work from being sent."""


async def open_containers(
    disk: Disk, cluster: str, capacity_bytes: int, offline: OfflineWork | None
) -> Containers:
    """Open the containers in the directory if they belong to this cluster; otherwise initialise the
    directory."""
    identity = f"{FORMAT}\n{cluster}\n".encode()
    set_unreadable_aside(disk)
    if await cluster_of(disk) != cluster:
        await _begin(disk)
    disk.make_directory(DIRECTORY)
    for path in IDENTITIES:
        if await _read(disk, path) != identity:
            await replace_file(disk, path, [identity])
    containers = new_containers(disk, capacity_bytes, offline)
    find_all(containers)
    return containers


async def cluster_of(disk: Disk) -> str:
    """The ID of the cluster whose files are in the directory; empty: none."""
    for path in IDENTITIES:
        lines = (await _read(disk, path)).decode(errors="replace").split("\n")
        if len(lines) == 3 and lines[0] == FORMAT and not lines[2]:
            return lines[1]
    return ""


async def _begin(disk: Disk) -> None:
    """Empty a directory whose cluster is unknown, or another. Local-only data in it is
    quarantined."""
    for name in disk.names(DIRECTORY) if disk.exists(DIRECTORY) else ():
        path = f"{DIRECTORY}/{name}"
        parts = parts_of(path)
        is_changed = path.startswith((KEPT, OPEN))
        if parts and (is_changed or (len(parts) > 1 and parts[1] > LOCAL_VERSIONS)):
            aside = free_quarantine_path(disk, parts[0])
            disk.rename(path, aside)
            log.warning("unsent data of another cluster is kept as %s", aside)
    for path in (*reversed(IDENTITIES), DIRECTORY):
        if disk.exists(path):
            disk.remove(path)


async def _read(disk: Disk, path: str) -> bytes:
    """Empty if the file is missing or unreadable."""
    try:
        with closing(disk.open(path)) as file:
            return await file.read(0, file.size())
    except NoDescriptorError:
        raise
    except TideError:
        return b""


def versions_in(disk: Disk) -> dict[tuple[int, int], Container]:
    """All complete containers in the directory, by inode and data version, for inspection."""
    found = {}
    space = new_containers(disk, 0, None).space
    for name in disk.names(DIRECTORY) if disk.exists(DIRECTORY) else ():
        path = f"{DIRECTORY}/{name}"
        parts = parts_of(path)
        if len(parts) == len(Whole._fields):
            inode, version, size, checksum, _ = parts
            container = Container(space, inode, version, size, path)
            container.checksum = checksum
            container.find_data()
            found[inode, version] = container
    return found
