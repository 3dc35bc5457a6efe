"""Finds the snapshot that ``--snapshot PATH@NAME`` names, even with limited access."""

import os
from collections.abc import Sequence

from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.messages.meta import Lookup, ReadDirectory
from ...fs.messages.volumes import ListVolumes
from ...fs.snapshot_inodes import DIRECTORY, inode_in, is_in_snapshot
from ..options import SnapshotName, snapshot_names
from ..servers.interface import MetaServers

NAMES_SHOWN = 10
_NOT_FOUND = frozenset(
    {Code.NO_ENTRY, Code.NOT_A_DIRECTORY, Code.NAME_TOO_LONG, Code.ACCESS_DENIED}
)


async def find_snapshot(
    meta: MetaServers, top: int, text: str, *, from_top: bool = False
) -> Attributes:
    """The root of the snapshot. ``top`` is the highest directory that this machine may use.
    ``from_top``: PATH starts there, and not at the root of the file system.

    Raises a TideError that says what is missing, or that the text names several snapshots.
    """
    found: dict[SnapshotName, Attributes] = {}
    errors: list[TideError] = []
    for wanted in snapshot_names(text):
        try:
            found[wanted] = await _root(
                meta, await _directory(meta, top, wanted.path, from_top), wanted
            )
        except TideError as error:
            if error.code not in _NOT_FOUND:
                raise
            errors.append(error)
        else:
            if wanted.path.endswith("/"):
                return found[wanted]
    if not found:
        raise errors[0].copy("; ".join(error.detail for error in errors))
    if len(found) > 1:
        forms = " or ".join(f"{path}/@{name}" for path, name in found)
        raise TideError(Code.INVALID, f"{text} names {len(found)} snapshots: write {forms}")
    return next(iter(found.values()))


async def _directory(meta: MetaServers, top: int, path: str, from_top: bool) -> int:
    """The inode of a live directory."""
    names = [name for name in path.split("/") if name not in ("", ".")]
    inode = top
    for index in range(0 if from_top else await _depth(meta, top, names), len(names)):
        walked = "/" + "/".join(names[: index + 1])
        try:
            found = (await meta.call(Lookup(inode, os.fsencode(names[index])))).attributes
        except TideError as error:
            if error.code is Code.ACCESS_DENIED:
                raise error.copy(f"this machine may not look up {walked}") from None
            if error.code not in _NOT_FOUND:
                raise
            start = "volume" if from_top else "file system"
            hint = f"PATH starts at the root of the {start}, not at a mount point"
            raise TideError(Code.NO_ENTRY, f"there is no directory {walked} ({hint})") from None
        if is_in_snapshot(found.inode):
            raise TideError(Code.NO_ENTRY, f"{walked} has no snapshots: name a live directory")
        if found.kind is not Kind.DIRECTORY:
            raise TideError(
                Code.NOT_A_DIRECTORY,
                f"{walked} is not a directory (symbolic links are not followed)",
            )
        inode = found.inode
    return inode


async def _depth(meta: MetaServers, top: int, names: Sequence[str]) -> int:
    """How many of the path components lead to ``top``. A machine with limited access cannot look
    them up: it knows only the last component, and whether that is the only one. If ``top`` has no
    name, paths start at ``top``."""
    if top == ROOT:
        return 0
    volumes = (await meta.call(ListVolumes())).volumes
    volume = next((one for one in volumes if one.root == top and one.parent), None)
    if volume is None:
        return 0
    entry, is_in_root = os.fsdecode(volume.entry), volume.parent == ROOT
    for index, name in enumerate(names):
        if name == entry and (index == 0) == is_in_root:
            return index + 1
    prefix = f"/{entry}" if is_in_root else f"/.../{entry}"
    raise TideError(
        Code.ACCESS_DENIED,
        f"/{'/'.join(names)} is outside volume {volume.name}, the only one that this machine may"
        f" use: PATH must start with {prefix}",
    )


async def _root(meta: MetaServers, directory: int, wanted: SnapshotName) -> Attributes:
    snapshots = inode_in(DIRECTORY, directory)
    try:
        return (await meta.call(Lookup(snapshots, os.fsencode(wanted.name)))).attributes
    except TideError as error:
        if error.code is Code.ACCESS_DENIED:
            raise error.copy(f"this machine may not enter {wanted.path}") from None
        if error.code not in _NOT_FOUND:
            raise
    others = await _listed(meta, snapshots)
    raise TideError(Code.NO_ENTRY, f"{wanted.path} has no snapshot {wanted.name}{others}")


async def _listed(meta: MetaServers, snapshots: int) -> str:
    """For a message: the first names in a directory ``.snapshots``, if this machine may read it."""
    try:
        listing = await meta.call(ReadDirectory(snapshots, 0, NAMES_SHOWN))
    except TideError as error:
        if error.code is not Code.ACCESS_DENIED:
            raise
        return ""
    names = ", ".join(os.fsdecode(entry.name) for entry in listing.entries) or "none"
    return f" (it has: {names}{'' if listing.end else ', ...'})"
