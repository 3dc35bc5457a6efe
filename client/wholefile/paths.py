"""The paths in a cache directory. The path of a container records its state.

identity   text: the cluster of the containers; written last when a directory is initialised
c/         the containers, see `client/wholefile/container.py`
aside/     the quarantine: changes that could not be published, for the user
base/      the contents of files before offline changes, see `ancestors.py`
history    the position in the history of the cluster, see `client/servers/known_history.py`
"""

from collections.abc import Iterable
from itertools import count
from typing import NamedTuple

from ...fs.ports.disk import Disk
from ..coda.disconnected.records import LOCAL_VERSIONS
from .container import Container

DIRECTORY, QUARANTINE, IDENTITY = "c", "aside", "identity"
NEW, KEPT, OPEN = f"{DIRECTORY}/new", f"{DIRECTORY}/kept", f"{DIRECTORY}/open"
QUARANTINE_PREFIX = "inode-"


class Whole(NamedTuple):
    """The parts of the name of a complete container."""

    inode: int
    version: int
    size: int
    checksum: int
    number: int
    """Unique, so that no two containers have the same path."""


def is_local_only(container: Container) -> bool:
    """Whether the container's version is local-only."""
    return container.version > LOCAL_VERSIONS


def was_synced(container: Container) -> bool:
    """Whether a changed container's name marks it as synced. Later writes may not be synced."""
    return container.path.startswith(KEPT)


def is_named_whole(container: Container) -> bool:
    """Whether the container's name has the checksum of its data."""
    return not container.changed and len(parts_of(container.path)) == len(Whole._fields)


def path_of(start: str, parts: Iterable[int]) -> str:
    """A path that ends with these numbers."""
    return start + ".".join(f"{part:x}" for part in parts)


def parts_of(path: str) -> list[int]:
    """The numbers in a path; none if ``path_of`` has not made it."""
    text = path.removeprefix(f"{KEPT}.").removeprefix(f"{OPEN}.").removeprefix(f"{DIRECTORY}/")
    try:
        return [int(part, 16) for part in text.split(".")]
    except ValueError:
        return []


def free_quarantine_path(disk: Disk, inode: int) -> str:
    """An unused path in the quarantine, which is created if it is missing."""
    disk.make_directory(QUARANTINE)
    paths = (f"{QUARANTINE}/{QUARANTINE_PREFIX}{inode}.{number}" for number in count(1))
    return next(path for path in paths if not disk.exists(path))
