"""Finds a path in the snapshots of the directories above it, with the user's permissions."""

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from ....client.fuse.st_ino import inode_of, member_inode_of
from ....fs import local_paths, long_paths
from ....fs.snapshot_inodes import FIRST, NAME, is_in_snapshot
from ..mounts.call import mount_of
from ..mounts.questions import past_views
from . import mounted

_NOT_THERE = errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE, errno.ENAMETOOLONG


class CoveringSnapshot(NamedTuple):
    """A snapshot of ``directory`` that has the wanted path at ``path``. Above a mount point,
    ``directory`` ends with ``..``."""

    directory: Path
    name: str
    created_ns: int
    path: Path
    status: os.stat_result


class Coverage(NamedTuple):
    """The snapshots that have a path, the oldest first. ``denied``: the directories of which the
    user may not search all snapshots."""

    snapshots: list[CoveringSnapshot]
    denied: list[Path]


def coverage_of(path: Path) -> Coverage:
    """Search the snapshots of all directories above a resolved path, which need not exist."""
    point = Path(mount_of(str(path))[0])
    found = Coverage([], [])
    for directory, name, created_ns, top, inside in _candidates(point, path, found.denied):
        try:
            status = _status_below(top, inside)
        except PermissionError:
            found.denied.append(directory)
        else:
            if status is not None:
                snapshot = CoveringSnapshot(directory, name, created_ns, top / inside, status)
                found.snapshots.append(snapshot)
    found.snapshots.sort(key=lambda snapshot: snapshot.created_ns)
    return found._replace(denied=[*dict.fromkeys(found.denied)])


def _candidates(
    point: Path, path: Path, denied: list[Path]
) -> Iterator[tuple[Path, str, int, Path, Path]]:
    """Each snapshot's directory, name and time, where it can be read, and the path from there."""
    for directory in path.parents:
        if not directory.is_relative_to(point):
            break
        try:
            if not local_paths.is_directory(directory):
                continue
            if not long_paths.call(os.access, directory, os.R_OK):
                denied.append(directory)
                continue
        except PermissionError:
            continue  # a directory above it is denied
        inside = path.relative_to(directory)
        for snapshot in mounted.listed_by_mount(directory):
            name = os.fsdecode(snapshot.name)
            yield directory, name, snapshot.made_ns, directory / os.fsdecode(NAME) / name, inside
    above = past_views(point)
    denied += [point / ".."] * bool(above.withheld_snapshots)
    for view in above.views:
        if view.snapshot:
            directory = point.joinpath(*[".."] * view.levels)
            top = point / os.fsdecode(view.name)
            yield directory, os.fsdecode(view.snapshot), view.made_ns, top, path.relative_to(point)


def _status_below(top: Path, inside: Path) -> os.stat_result | None:
    """None if a snapshot lacks the path. No symbolic link is followed: it may lead to live files.
    A real directory with the name .snapshots hides the snapshots."""
    try:
        status = long_paths.call(os.lstat, top)
        for name in inside.parts:
            if not stat.S_ISDIR(status.st_mode):
                return None
            status = long_paths.call(os.lstat, top := top / name)
    except OSError as error:
        if error.errno not in _NOT_THERE:
            raise
        return None
    inode = inode_of(status.st_ino) or member_inode_of(status.st_ino) or FIRST
    return status if is_in_snapshot(inode) else None
