"""What was mounted on a mount point in a mode that works without servers.

With this the next mount there needs no server: neither to find the root of a volume, nor to learn
its mode. It is a file in the directory of the cache (``cache_dir.py``).
"""

from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.ports.replace_file import replace_file
from ..coda.disconnected.salvage import Backlog
from ..options import MountOptions
from ..wholefile.cache_dir import directory_of

NAME = "mounted"


class Shown(msgspec.Struct, frozen=True):
    """A volume that was mounted there. ``is_mode_asked``: else the mode is that of the volume."""

    root: int
    mode: str
    is_mode_asked: bool


class Remembered(msgspec.Struct, frozen=True):
    """``addresses``: of the metaservers. ``volumes``: by name; the empty one is the whole tree."""

    addresses: list[str] = []
    volumes: dict[str, Shown] = {}
    kept_changes: int | None = 0
    """How many changes no server had when the last mount ended; None: it has not, or was killed."""
    conflicts: int | None = None
    """How many conflicts were unresolved then; None: a mount of release 0.2 has not counted."""
    point: str = ""
    """The mount point: the name of the cache may have only its end."""


def remembered(options: MountOptions, point: str) -> Remembered:
    """What is known of earlier mounts on this point. Nothing is locked."""
    return remembered_in(Path(directory_of(options.cache_directory, point, works_alone=True)))


def remembered_in(directory: Path) -> Remembered:
    """The same from a cache directory."""
    try:
        return msgspec.json.decode((directory / NAME).read_bytes(), type=Remembered)
    except (OSError, msgspec.DecodeError):
        return Remembered()


async def compare(
    disk: Disk, options: MountOptions, point: str, addresses: Sequence[str], root: int, cluster: str
) -> None:
    """Note what is mounted. ``cluster``: the one that has answered; empty: none has. Then
    WRONG_CLUSTER if the files that are here may be those of others."""
    before = remembered(options, point)
    if cluster:
        shown = Shown(root, options.mode.name, options.is_mode_asked)
        volumes = {**before.volumes, options.volume: shown}
        await _write(disk, before, Remembered(list(addresses), volumes, None, point=point))
    elif before.addresses and not set(addresses).intersection(before.addresses):
        raise TideError(
            Code.WRONG_CLUSTER,
            f"no server answers at {', '.join(addresses)}, and the files on this machine are those"
            f" of {', '.join(before.addresses)}: mount these, or wait for a server",
        )
    else:
        await _write(disk, before, replace(before, kept_changes=None))


async def note_end(disk: Disk, options: MountOptions, point: str, backlog: Backlog) -> None:
    """The mount has ended."""
    before = remembered(options, point)
    after = replace(before, kept_changes=backlog.changes, conflicts=backlog.conflicts)
    await _write(disk, before, after)


async def _write(disk: Disk, before: Remembered, after: Remembered) -> None:
    if after != before:
        await replace_file(disk, NAME, [msgspec.json.encode(after)])
