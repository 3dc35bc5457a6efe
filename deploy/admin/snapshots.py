"""Snapshots of directories in a mount, for ``tidefs snapshot``."""

from __future__ import annotations

import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from ...client.fuse import mountinfo
from ...client.fuse.st_ino import inode_of
from ...client.mount import status_file
from ...client.mount.snapshot_xattr import snapshot_shown
from ...fs.errors import Code, TideError
from ...fs.messages.snapshots import (
    CreateSnapshot,
    ListSnapshots,
    RemoveSnapshot,
    SetSchedule,
    Snapshots,
)
from ...fs.messages.volumes import ListVolumes
from ...fs.ports.randomness import RealRandomness
from ...fs.snapshot_inodes import NAME, is_in_snapshot
from ..exits import Exit, Failure
from .mount_call import call_mount, mount_of
from .paths import ROOT, shown

if TYPE_CHECKING:
    from .session import Session

T = TypeVar("T")


class Place(NamedTuple):
    """A directory in a mount."""

    path: Path
    source: str
    inode: int
    mount: mountinfo.Mount | None = None

    def ask(self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Ask the leader of its cluster."""
        from .session import in_session  # noqa: PLC0415 - slow to import: see ``create``
        from .target import Target  # noqa: PLC0415

        return in_session(Target(self.source), work)

    def within(self, name: str) -> Path:
        """Where a snapshot of it can be read."""
        return self.path / os.fsdecode(NAME) / name


def place_of(path: Path) -> Place:
    """Failure: it is no directory in a mount, or in a snapshot."""
    point, _ = mount_of(str(path))
    mount = mountinfo.mount_at(point)
    try:
        status = path.stat()
    except OSError as error:
        raise Failure(Exit.WRONG, f"{path}: {error.strerror}") from None
    if mount is None or not path.is_dir():
        raise Failure(Exit.WRONG, f"{path} is not a directory: name the one that it is in")
    inode = inode_of(status.st_ino)
    if inode is None or is_in_snapshot(inode) or snapshot_shown(point):
        raise Failure(Exit.WRONG, f"{path} is in a snapshot: copy it to keep it for longer")
    return Place(path, mount.source.removeprefix(mountinfo.SOURCE_PREFIX), inode, mount)


def place_of_source(source: str) -> Place:
    """A directory in a mount, or the top directory of a cluster that is not mounted."""
    point, mount = mountinfo.find(source)
    while mount is None and point != "/":
        point = os.path.dirname(point)
        mount = mountinfo.mount_at(point)
    is_ours = mount is not None and mount.ours
    return place_of(Path(source)) if is_ours else Place(Path(source), source, ROOT)


def new_name() -> str:
    """The name of a snapshot that gets none."""
    return time.strftime("%Y-%m-%dT%H.%M.%S")


def create(place: Place, name: str) -> None:
    """Make a snapshot. It has all that programs on any mount were told is done.

    The process of the mount is connected to the leader already, so it is asked first: that saves
    most of the time of the command. If that fails for any reason, the leader is asked from here.
    The nonce makes one snapshot of both requests.
    """
    request = CreateSnapshot(place.inode, os.fsencode(name), RealRandomness().bytes(16))
    if place.mount is not None and place.mount.owner == os.geteuid():
        with suppress(TideError):
            call_mount(status_file.socket_of(place.mount), request)
            return
    try:
        _create_in_session(place, request)
    except TideError as error:
        if error.code is Code.EXISTS:
            raise Failure(
                Exit.WRONG, f"{place.path} has a snapshot {name} already: choose another name"
            ) from None
        raise


def _create_in_session(place: Place, request: CreateSnapshot) -> None:
    try:
        place.ask(lambda session: session.ask(request))
    except TideError as error:
        if error.code is not Code.STALE_HANDLE or place.mount is None:
            raise
        _sync(place.path)  # the servers do not know it yet
        place.ask(lambda session: session.ask(request))


def _sync(directory: Path) -> None:
    opened = os.open(directory, os.O_DIRECTORY)
    try:
        os.fsync(opened)
    finally:
        os.close(opened)


def listed(place: Place) -> Snapshots:
    """The snapshots of a directory, the oldest first, and its schedule."""
    return place.ask(lambda session: session.ask(ListSnapshots(place.inode)))


def other_volumes(place: Place) -> set[int]:
    """The roots of all volumes, but for the directory itself."""
    found = place.ask(lambda session: session.ask(ListVolumes()))
    return {volume.root for volume in found.volumes} - {place.inode}


def kept(found: Snapshots) -> tuple[int, int]:
    """How many hourly and daily snapshots of one directory are kept."""
    return next(((one.hourly, one.daily) for one in found.schedules), (0, 0))


def keep(place: Place, hourly: int, daily: int) -> None:
    """Set the schedule of a directory."""
    place.ask(lambda session: session.ask(SetSchedule(place.inode, hourly, daily)))


def remove(place: Place, names: list[str]) -> None:
    """Remove snapshots. Failure names those that do not exist."""
    there = {shown(one.name) for one in listed(place).snapshots}
    missing = [name for name in names if name not in there]
    if missing:
        raise Failure(
            Exit.WRONG,
            f"{place.path} has no snapshot {', '.join(missing)}; there are:"
            f" {', '.join(sorted(there)) or 'none'}",
        )

    async def work(session: Session) -> None:
        for name in names:
            await session.ask(RemoveSnapshot(place.inode, os.fsencode(name)))

    place.ask(work)
