"""Snapshots of directories in a mount, for ``tidefs snapshot``."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from ...client.fuse import mountinfo
from ...client.fuse.st_ino import inode_of
from ...client.mount import status_file
from ...client.mount.snapshot_xattr import snapshot_shown
from ...fs.errors import Code, TideError
from ...fs.limits import NAME_MAX_BYTES
from ...fs.messages.base import Message, Request
from ...fs.messages.own_snapshots import (
    NONCE_BYTES,
    CreateOwnSnapshot,
    ListOwnSnapshots,
    RemoveOwnSnapshot,
    ScheduleSet,
    SetOwnSchedule,
    SnapshotPage,
)
from ...fs.messages.snapshots import (
    CreateSnapshot,
    ListSnapshots,
    RemoveSnapshot,
    Schedule,
    SetSchedule,
    Snapshots,
)
from ...fs.messages.volumes import ListVolumes
from ...fs.permissions import SUPERUSER
from ...fs.ports.randomness import RealRandomness
from ...fs.snapshot_inodes import NAME, is_in_snapshot
from ..console import count, on_one_line, say
from ..exits import Exit, Failure
from . import snapshot_relay
from .mount_call import call_mount, mount_of, stats_of
from .paths import ROOT, shown
from .snapshot_lists import Listing, without_problem, without_space

if TYPE_CHECKING:
    from .session import Session

T = TypeVar("T")
R = TypeVar("R", bound=Message)

NAMES_TOLD = 20


class Place(NamedTuple):
    """A directory whose snapshots are managed, with the SOURCE of its cluster and its mount."""

    path: Path
    source: str
    inode: int
    mount: mountinfo.Mount | None = None

    @property
    def is_relayed(self) -> bool:
        """Whether requests are relayed through the mount, with the identity of the caller. Root and
        the owner of the mount have its credentials, and contact the leader directly."""
        return self.mount is not None and os.geteuid() not in (SUPERUSER, self.mount.owner)

    def ask(self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Run ``work`` in a session with the leader of the directory's cluster."""
        from .session import in_session  # noqa: PLC0415 - slow to import: see ``create``
        from .target import Target  # noqa: PLC0415

        return in_session(Target(self.source), work)

    def within(self, name: str) -> Path:
        """Return the path at which the snapshot ``name`` of the directory can be read."""
        return self.path / os.fsdecode(NAME) / name


def place_of(path: Path) -> Place:
    """Resolve a path. Failure unless it is a live directory in a mount."""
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
        raise Failure(
            Exit.WRONG, f"{path} is in a snapshot or in the trash: name the live directory"
        )
    return Place(path, mount.source.removeprefix(mountinfo.SOURCE_PREFIX), inode, mount)


def place_of_source(source: str) -> Place:
    """Resolve a directory in a mount, or the SOURCE of a cluster, which stands for its root."""
    point, mount = mountinfo.find(source)
    while mount is None and point != "/":
        point = os.path.dirname(point)
        mount = mountinfo.mount_at(point)
    is_ours = mount is not None and mount.ours
    if is_ours:
        return place_of(Path(source))
    from .sources import parse_source  # noqa: PLC0415 - slow to import

    directory = parse_source(source).directory
    if directory is not None and not os.access(directory / "cluster.toml", os.R_OK):
        raise Failure(
            Exit.WRONG,
            f"{source} is not in a TideFS mount, nor the directory of a cluster that you may use",
        )
    return Place(Path(source), source, ROOT)


def new_name() -> str:
    """Return the default name of a new snapshot."""
    return time.strftime("%Y-%m-%dT%H.%M.%S")


def _send_local_work(place: Place, point: str) -> None:
    """Reintegrate the synced work of a ``coda`` mount, or warn about what the snapshot will
    lack."""
    stats = stats_of(point)
    if "connection" not in stats:
        return
    changes = stats["connection"]["changes"]
    if stats["connection"]["state"] == "disconnected":
        say(f"warning: {point} is disconnected, so its unsent changes are not included")
        return
    if place.mount is not None and place.mount.owner != os.geteuid():
        if changes:
            say(
                f"warning: {count(changes, 'unsent change')} of {point} will not be included: user"
                f" {place.mount.owner} can send them with `tidefs reconnect {point}`"
            )
        return
    if not (changes or stats["open_files"]):
        return
    from .mount_client import with_mount  # noqa: PLC0415 - slow to import
    from .sending import send_for_snapshot  # noqa: PLC0415

    with_mount(point, partial(send_for_snapshot, directory=place.inode))


def create(place: Place, name: str) -> None:
    """Create a snapshot, which includes every change that was acknowledged to a program on any
    mount.

    The request goes to the mount process first: that process is already connected to the leader,
    which saves most of the run time of the command. If that fails for any reason, the command
    contacts the leader itself. Both requests carry the same nonce, so at most one snapshot is
    created.
    """
    point = None if place.mount is None else mount_of(str(place.path))[0]
    if point is not None:
        _send_local_work(place, point)
    nonce = RealRandomness().bytes(NONCE_BYTES)
    request = CreateOwnSnapshot(place.inode, SUPERUSER, _encoded(name), nonce)
    if place.mount is not None and place.mount.owner == os.geteuid():
        with suppress(TideError):
            call_mount(status_file.socket_of(place.mount), request)
            return
    earlier = CreateSnapshot(place.inode, request.name, nonce)
    try:
        _change(place, request, lambda session: session.ask(earlier))
    except TideError as error:
        if error.code is Code.EXISTS:
            raise Failure(
                Exit.WRONG, f"{place.path} has a snapshot {name} already: choose another name"
            ) from None
        raise


def listed(place: Place) -> Snapshots:
    """The snapshots of a directory, the oldest first, and its schedule."""
    found = with_space(place)
    schedules = [Schedule(one.directory, one.hourly, one.daily) for one in found.schedules]
    return Snapshots([one.snapshot for one in found.snapshots], schedules)


def with_space(place: Place) -> Listing:
    """List the snapshots of a directory with their space, and its schedule with any problem."""

    async def work(session: Session) -> Listing:
        try:
            pages = [await session.ask(ListOwnSnapshots(place.inode))]
        except TideError as error:
            if error.code is not Code.UNKNOWN_METHOD:
                raise
            return await without_space(session, place.inode)
        while pages[-1].after:
            pages.append(await session.ask(ListOwnSnapshots(place.inode, pages[-1].after)))
        return _joined(pages)

    if not place.is_relayed:
        return _ask_about_directory(place, work)
    pages = [snapshot_relay.page(place.path, 0)]
    while pages[-1].after:
        pages.append(snapshot_relay.page(place.path, pages[-1].after))
    return _joined(pages)


def _joined(pages: list[SnapshotPage]) -> Listing:
    schedule = pages[-1].schedule
    schedules = [schedule] if schedule.hourly or schedule.daily else []
    return Listing([one for page in pages for one in page.snapshots], schedules)


def other_volumes(place: Place) -> set[int]:
    """Return the roots of all volumes, except the directory itself."""
    if place.is_relayed:
        return {*snapshot_relay.volume_roots(place.path)} - {place.inode}
    found = place.ask(lambda session: session.ask(ListVolumes()))
    return {volume.root for volume in found.volumes} - {place.inode}


def keep(place: Place, hourly: int | None, daily: int | None) -> ScheduleSet:
    """Change the schedule of a directory; None leaves a number as it is."""

    async def with_earlier_release(session: Session) -> ScheduleSet:
        found = await session.ask(ListSnapshots(place.inode))
        before = next(iter(found.schedules), Schedule(place.inode, 0, 0))
        schedule = Schedule(
            place.inode,
            before.hourly if hourly is None else hourly,
            before.daily if daily is None else daily,
        )
        await session.ask(SetSchedule(place.inode, schedule.hourly, schedule.daily))
        deleted = _deleted_by_earlier_release(schedule, [one.name for one in found.snapshots])
        return ScheduleSet(without_problem(schedule), deleted, is_pending=False)

    request = SetOwnSchedule(place.inode, SUPERUSER, hourly, daily)
    return _change(place, request, with_earlier_release)


def _deleted_by_earlier_release(schedule: Schedule, names: list[bytes]) -> int:
    """Count the snapshots that release 0.2 deletes: it also deletes those of an unscheduled
    kind."""
    if not (schedule.hourly or schedule.daily):
        return 0
    kinds = (rb"hourly-[\d-]{10}T\d\dZ", schedule.hourly), (rb"daily-[\d-]{10}Z", schedule.daily)
    return sum(
        max(0, sum(bool(re.fullmatch(pattern, name)) for name in names) - most)
        for pattern, most in kinds
    )


def remove(place: Place, names: list[str]) -> None:
    """Remove snapshots. Failure, with their names, if some do not exist."""
    found = [one.name for one in listed(place).snapshots]
    there = {shown(name): name for name in found} | {os.fsdecode(name): name for name in found}
    if missing := [name for name in names if name not in there]:
        raise Failure(
            Exit.WRONG,
            f"{place.path} has no snapshot {', '.join(missing)}; there are:"
            f" {some([shown(name) for name in found]) or 'none'}",
        )
    requests = [RemoveOwnSnapshot(place.inode, SUPERUSER, there[name]) for name in names]

    async def work(session: Session) -> None:
        for request in requests:
            earlier = partial(session.ask, RemoveSnapshot(place.inode, request.name))
            await _ask_or(session, request, earlier)

    with _as_owner(place):
        if place.is_relayed:
            for request in requests:
                snapshot_relay.change(place.path, request)
        else:
            place.ask(work)


def some(names: list[str]) -> str:
    """Format the first NAMES_TOLD names of a list for a message."""
    more = f" and {len(names) - NAMES_TOLD:,} more" if len(names) > NAMES_TOLD else ""
    return ", ".join(map(on_one_line, names[:NAMES_TOLD])) + more


def check_owner(place: Place) -> None:
    """Failure if the leader would refuse changes by this user. Lets long commands fail early."""
    if place.is_relayed and place.path.stat().st_uid != os.geteuid():
        raise _not_owner(place)


def _encoded(name: str) -> bytes:
    encoded = os.fsencode(name)
    if len(encoded) > NAME_MAX_BYTES:
        raise Failure(Exit.WRONG, f"the name of a snapshot has at most {NAME_MAX_BYTES} bytes")
    return encoded


def _change(place: Place, request: Request[R], earlier: Callable[[Session], Awaitable[R]]) -> R:
    """Send a mutation. ``earlier`` applies the same change on metaservers of release 0.2."""
    with _as_owner(place):
        if place.is_relayed:
            return snapshot_relay.change(place.path, request)
        return _ask_about_directory(
            place, lambda session: _ask_or(session, request, partial(earlier, session))
        )


async def _ask_or(session: Session, request: Request[R], earlier: Callable[[], Awaitable[R]]) -> R:
    try:
        return await session.ask(request)
    except TideError as error:
        if error.code is not Code.UNKNOWN_METHOD:
            raise
    return await earlier()


def _ask_about_directory(place: Place, work: Callable[[Session], Awaitable[T]]) -> T:
    try:
        return place.ask(work)
    except TideError as error:
        if error.code is not Code.STALE_HANDLE or place.mount is None:
            raise
    sync(place.path)  # the directory may be only in the write-back log
    return place.ask(work)


def sync(directory: Path) -> None:
    """Wait until the changes of a directory have reached the servers."""
    opened = os.open(directory, os.O_DIRECTORY)
    try:
        os.fsync(opened)
    finally:
        os.close(opened)


@contextmanager
def _as_owner(place: Place) -> Iterator[None]:
    try:
        yield
    except TideError as error:
        if error.code is Code.NOT_PERMITTED:
            raise _not_owner(place) from None
        raise


def _not_owner(place: Place) -> Failure:
    return Failure(
        Exit.LACKING,
        f"{place.path} belongs to another user: only its owner and the administrator of the cluster"
        " can change or restore its snapshots",
    )
