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
from ..console import count, echo, on_one_line
from ..exits import Exit, Failure
from . import snapshot_relay
from .mount_call import call_mount, mount_of, stats_of
from .paths import ROOT, shown
from .snapshot_lists import Listing, without_problem, without_space

if TYPE_CHECKING:
    from .session import Session

T = TypeVar("T")
R = TypeVar("R", bound=Message)

NAMES_SHOWN = 20


class SnapshotDirectory(NamedTuple):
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

    def call(self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Run ``work`` in a session with the leader of the directory's cluster."""
        from .session import in_session  # noqa: PLC0415 - slow to import: see ``create``
        from .target import Target  # noqa: PLC0415

        return in_session(Target(self.source), work)

    def within(self, name: str) -> Path:
        """Return the path at which the snapshot ``name`` of the directory can be read."""
        return self.path / os.fsdecode(NAME) / name


def directory_at(path: Path) -> SnapshotDirectory:
    """Resolve a path. Failure unless it is a live directory in a mount."""
    point, _ = mount_of(str(path))
    mount = mountinfo.mount_at(point)
    try:
        status = path.stat()
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{path}: {error.strerror}") from None
    if mount is None or not path.is_dir():
        raise Failure(Exit.FAILURE, f"{path} is not a directory: name the one that it is in")
    inode = inode_of(status.st_ino)
    if inode is None or is_in_snapshot(inode) or snapshot_shown(point):
        raise Failure(
            Exit.FAILURE, f"{path} is in a snapshot or in the trash: name the live directory"
        )
    return SnapshotDirectory(path, mount.source.removeprefix(mountinfo.SOURCE_PREFIX), inode, mount)


def directory_of_source(source: str) -> SnapshotDirectory:
    """Resolve a directory in a mount, or the SOURCE of a cluster, which stands for its root."""
    point, mount = mountinfo.find(source)
    while mount is None and point != "/":
        point = os.path.dirname(point)
        mount = mountinfo.mount_at(point)
    is_ours = mount is not None and mount.is_tidefs
    if is_ours:
        return directory_at(Path(source))
    from .sources import parse_source  # noqa: PLC0415 - slow to import

    directory = parse_source(source).directory
    if directory is not None and not os.access(directory / "cluster.toml", os.R_OK):
        raise Failure(
            Exit.FAILURE,
            f"{source} is not in a TideFS mount, nor the directory of a cluster that you may use",
        )
    return SnapshotDirectory(Path(source), source, ROOT)


def new_name() -> str:
    """Return the default name of a new snapshot."""
    return time.strftime("%Y-%m-%dT%H.%M.%S")


def _send_local_work(subject: SnapshotDirectory, point: str) -> None:
    """Reintegrate the synced work of a ``coda`` mount, or warn about what the snapshot will
    lack."""
    stats = stats_of(point)
    if "connection" not in stats:
        return
    changes = stats["connection"]["changes"]
    if stats["connection"]["state"] == "disconnected":
        echo(f"warning: {point} is disconnected, so its unsent changes are not included")
        return
    if subject.mount is not None and subject.mount.owner != os.geteuid():
        if changes:
            echo(
                f"warning: {count(changes, 'unsent change')} of {point} will not be included: user"
                f" {subject.mount.owner} can send them with `tidefs reconnect {point}`"
            )
        return
    if not (changes or stats["open_files"]):
        return
    from .mount_client import with_mount  # noqa: PLC0415 - slow to import
    from .reintegration import send_for_snapshot  # noqa: PLC0415

    with_mount(point, partial(send_for_snapshot, directory=subject.inode))


def create(subject: SnapshotDirectory, name: str) -> None:
    """Create a snapshot, which includes every change that was acknowledged to a program on any
    mount.

    The request goes to the mount process first: that process is already connected to the leader,
    which saves most of the run time of the command. If that fails for any reason, the command
    contacts the leader itself. Both requests carry the same nonce, so at most one snapshot is
    created.
    """
    point = None if subject.mount is None else mount_of(str(subject.path))[0]
    if point is not None:
        _send_local_work(subject, point)
    nonce = RealRandomness().bytes(NONCE_BYTES)
    request = CreateOwnSnapshot(subject.inode, SUPERUSER, _encoded(name), nonce)
    if subject.mount is not None and subject.mount.owner == os.geteuid():
        with suppress(TideError):
            call_mount(status_file.socket_of(subject.mount), request)
            return
    earlier = CreateSnapshot(subject.inode, request.name, nonce)
    try:
        _change(subject, request, lambda session: session.call(earlier))
    except TideError as error:
        if error.code is Code.EXISTS:
            raise Failure(
                Exit.FAILURE, f"{subject.path} has a snapshot {name} already: choose another name"
            ) from None
        raise


def listed(subject: SnapshotDirectory) -> Snapshots:
    """The snapshots of a directory, the oldest first, and its schedule."""
    found = with_space(subject)
    schedules = [Schedule(one.directory, one.hourly, one.daily) for one in found.schedules]
    return Snapshots([one.snapshot for one in found.snapshots], schedules)


def with_space(subject: SnapshotDirectory) -> Listing:
    """List the snapshots of a directory with their space, and its schedule with any problem."""

    async def work(session: Session) -> Listing:
        try:
            pages = [await session.call(ListOwnSnapshots(subject.inode))]
        except TideError as error:
            if error.code is not Code.UNKNOWN_METHOD:
                raise
            return await without_space(session, subject.inode)
        while pages[-1].after:
            pages.append(await session.call(ListOwnSnapshots(subject.inode, pages[-1].after)))
        return _joined(pages)

    if not subject.is_relayed:
        return _call_after_sync(subject, work)
    pages = [snapshot_relay.page(subject.path, 0)]
    while pages[-1].after:
        pages.append(snapshot_relay.page(subject.path, pages[-1].after))
    return _joined(pages)


def _joined(pages: list[SnapshotPage]) -> Listing:
    schedule = pages[-1].schedule
    schedules = [schedule] if schedule.hourly or schedule.daily else []
    return Listing([one for page in pages for one in page.snapshots], schedules)


def other_volumes(subject: SnapshotDirectory) -> set[int]:
    """Return the roots of all volumes, except the directory itself."""
    if subject.is_relayed:
        return {*snapshot_relay.volume_roots(subject.path)} - {subject.inode}
    found = subject.call(lambda session: session.call(ListVolumes()))
    return {volume.root for volume in found.volumes} - {subject.inode}


def keep(subject: SnapshotDirectory, hourly: int | None, daily: int | None) -> ScheduleSet:
    """Change the schedule of a directory; None leaves a number as it is."""

    async def with_earlier_release(session: Session) -> ScheduleSet:
        found = await session.call(ListSnapshots(subject.inode))
        before = next(iter(found.schedules), Schedule(subject.inode, 0, 0))
        schedule = Schedule(
            subject.inode,
            before.hourly if hourly is None else hourly,
            before.daily if daily is None else daily,
        )
        await session.call(SetSchedule(subject.inode, schedule.hourly, schedule.daily))
        deleted = _deleted_by_earlier_release(schedule, [one.name for one in found.snapshots])
        return ScheduleSet(without_problem(schedule), deleted, is_pending=False)

    request = SetOwnSchedule(subject.inode, SUPERUSER, hourly, daily)
    return _change(subject, request, with_earlier_release)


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


def remove(subject: SnapshotDirectory, names: list[str]) -> None:
    """Remove snapshots. Failure, with their names, if some do not exist."""
    found = [one.name for one in listed(subject).snapshots]
    by_name = {shown(name): name for name in found} | {os.fsdecode(name): name for name in found}
    if missing := [name for name in names if name not in by_name]:
        raise Failure(
            Exit.FAILURE,
            f"{subject.path} has no snapshot {', '.join(missing)}; there are:"
            f" {some([shown(name) for name in found]) or 'none'}",
        )
    requests = [RemoveOwnSnapshot(subject.inode, SUPERUSER, by_name[name]) for name in names]

    async def work(session: Session) -> None:
        for request in requests:
            earlier = partial(session.call, RemoveSnapshot(subject.inode, request.name))
            await _call_with_fallback(session, request, earlier)

    with _as_owner(subject):
        if subject.is_relayed:
            for request in requests:
                snapshot_relay.change(subject.path, request)
        else:
            subject.call(work)


def some(names: list[str]) -> str:
    """Format the first NAMES_SHOWN names of a list for a message."""
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(map(on_one_line, names[:NAMES_SHOWN])) + more


def check_owner(subject: SnapshotDirectory) -> None:
    """Failure if the leader would refuse changes by this user. Lets long commands fail early."""
    if subject.is_relayed and subject.path.stat().st_uid != os.geteuid():
        raise _not_owner(subject)


def _encoded(name: str) -> bytes:
    encoded = os.fsencode(name)
    if len(encoded) > NAME_MAX_BYTES:
        raise Failure(Exit.FAILURE, f"the name of a snapshot has at most {NAME_MAX_BYTES} bytes")
    return encoded


def _change(
    subject: SnapshotDirectory, request: Request[R], earlier: Callable[[Session], Awaitable[R]]
) -> R:
    """Send a mutation. ``earlier`` applies the same change on metaservers of release 0.2."""
    with _as_owner(subject):
        if subject.is_relayed:
            return snapshot_relay.change(subject.path, request)
        return _call_after_sync(
            subject,
            lambda session: _call_with_fallback(session, request, partial(earlier, session)),
        )


async def _call_with_fallback(
    session: Session, request: Request[R], earlier: Callable[[], Awaitable[R]]
) -> R:
    try:
        return await session.call(request)
    except TideError as error:
        if error.code is not Code.UNKNOWN_METHOD:
            raise
    return await earlier()


def _call_after_sync(subject: SnapshotDirectory, work: Callable[[Session], Awaitable[T]]) -> T:
    try:
        return subject.call(work)
    except TideError as error:
        if error.code is not Code.STALE_HANDLE or subject.mount is None:
            raise
    sync(subject.path)  # the directory may be only in the write-back log
    return subject.call(work)


def sync(directory: Path) -> None:
    """Wait until the changes of a directory have reached the servers."""
    opened = os.open(directory, os.O_DIRECTORY)
    try:
        os.fsync(opened)
    finally:
        os.close(opened)


@contextmanager
def _as_owner(subject: SnapshotDirectory) -> Iterator[None]:
    try:
        yield
    except TideError as error:
        if error.code is Code.NOT_PERMITTED:
            raise _not_owner(subject) from None
        raise


def _not_owner(subject: SnapshotDirectory) -> Failure:
    return Failure(
        Exit.MISSING_PREREQUISITE,
        f"{subject.path} belongs to another user: only its owner and the administrator of the"
        " cluster can change or restore its snapshots",
    )
