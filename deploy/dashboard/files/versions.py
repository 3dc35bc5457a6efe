"""Finds the versions of a path in the snapshots of all directories above it."""

import errno
from functools import partial
from pathlib import PurePosixPath
from typing import NamedTuple

from starlette.requests import Request

from ....client.api.async_file_system import AsyncFileSystem
from ....client.api.results import Snapshot, Stat
from ....fs.snapshot_inodes import is_in_snapshot, split
from ...admin.tasks import run_all
from ..context import Context
from ..web import parameters
from .browsing import Fields, described, names_in
from .places import BrowsedPath, connected, inode_number, number, version_of

PAGE_SNAPSHOTS = 200
_NOT_THERE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE, errno.ENAMETOOLONG)


class _Candidate(NamedTuple):
    directory: PurePosixPath
    snapshot: Snapshot


async def versions(context: Context, request: Request) -> Fields:
    """The versions in one page of snapshots, the newest first. The path need not exist. Adjacent
    snapshots with the same version of a file form one row. The answer has only its ``version`` if
    that is the parameter ``known``."""
    place = BrowsedPath.of(request)
    skip = number(request, "skip")
    path = place.path
    denied = set[PurePosixPath]()
    roots = {volume.inode for volume in await context.admin.list_volumes()}
    async with connected(context, place) as fs:
        current, candidates = await _candidates(fs, path, roots, denied)
        candidates.sort(key=lambda candidate: -candidate.snapshot.created_ns)
        taken = [(one.snapshot.path, one.snapshot.created_ns) for one in candidates]
        version = version_of(current and _identity(current), taken, sorted(denied))
        if parameters(request).get("known") == version:
            return {"version": version}
        page = candidates[skip : skip + PAGE_SNAPSHOTS]
        found = dict[_Candidate, Stat]()

        async def look_up(candidate: _Candidate) -> None:
            inside = PurePosixPath(candidate.snapshot.path) / path.relative_to(candidate.directory)
            status = await _status(fs, inside, denied)
            # A real directory with the name .snapshots hides the snapshots.
            if status is not None and is_in_snapshot(inode_number(status)):
                found[candidate] = status

        await run_all([partial(look_up, candidate) for candidate in page])
        names = await names_in(fs)
    rows: list[Fields] = []
    previous = None
    for candidate in (candidate for candidate in page if candidate in found):
        identity = _identity(found[candidate])
        if identity is not None and identity == previous:
            rows[-1]["older"] += 1
        else:
            is_current = current is not None and identity and identity == _identity(current)
            row = described(found[candidate], names) | _row(candidate, path)
            rows.append(row | {"is_current": bool(is_current)})
        previous = identity
    following = skip + PAGE_SNAPSHOTS if skip + PAGE_SNAPSHOTS < len(candidates) else None
    return {"versions": rows, "next": following, "denied": len(denied), "version": version}


async def _candidates(
    fs: AsyncFileSystem, path: PurePosixPath, roots: set[int], denied: set[PurePosixPath]
) -> tuple[Stat | None, list[_Candidate]]:
    """The status of a path, and the snapshots of its volume that may contain the path."""
    found: list[_Candidate] = []
    status = None
    for directory in (*reversed(path.parents), path):
        status = await _status(fs, directory, denied)
        if status is None or not status.is_dir():
            return status if directory == path else None, found
        if status.st_ino in roots:
            found.clear()
        try:
            found += [_Candidate(directory, snapshot) for snapshot in await fs.snapshots(directory)]
        except PermissionError:
            denied.add(directory)
    return status, found


async def _status(
    fs: AsyncFileSystem, path: PurePosixPath, denied: set[PurePosixPath]
) -> Stat | None:
    try:
        return await fs.lstat(path)
    except PermissionError:
        denied.add(path)
    except OSError as error:
        if error.errno not in _NOT_THERE:
            raise
    return None


def _identity(status: Stat) -> tuple[int, int] | None:
    """What equal versions of a file share. The ctime of a directory ignores changes below it."""
    inode = inode_number(status)
    live = split(inode)[1] if is_in_snapshot(inode) else inode
    return None if status.is_dir() else (live, status.st_ctime_ns)


def _row(candidate: _Candidate, path: PurePosixPath) -> Fields:
    entry = path.relative_to(candidate.directory)
    return {
        "directory": str(candidate.directory),
        "snapshot": candidate.snapshot.name,
        "entry": str(entry),
        "path": str(candidate.snapshot.path / entry),
        "created_ns": candidate.snapshot.created_ns,
        "older": 0,
    }
