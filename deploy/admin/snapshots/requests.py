"""The requests about the snapshots of one directory, with their equivalents for release 0.2.

``where`` is the directory as the user named it, for messages and results.
"""

import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ....fs.errors import Code, TideError
from ....fs.limits import NAME_MAX_BYTES
from ....fs.messages.own_snapshots import (
    NONCE_BYTES,
    CreateOwnSnapshot,
    ListOwnSnapshots,
    RemoveOwnSnapshot,
    ScheduleSet,
    SetOwnSchedule,
    SnapshotPage,
)
from ....fs.messages.snapshots import (
    CreateSnapshot,
    ListSnapshots,
    RemoveSnapshot,
    Schedule,
    SetSchedule,
    Snapshot,
)
from ....fs.permissions import SUPERUSER
from ....fs.ports.randomness import RealRandomness
from ...console import on_one_line
from ...exits import Exit, Failure
from ..leader.batching import RequestSender
from ..leader.paths import shown
from .lists import IfKnown, Listing, without_problem, without_space

NAMES_SHOWN = 20


def new_name() -> str:
    """Return the default name of a new snapshot."""
    return time.strftime("%Y-%m-%dT%H.%M.%S")


def creation(inode: int, name: str) -> CreateOwnSnapshot:
    """Build a request that creates at most one snapshot, however often it is sent."""
    encoded = os.fsencode(name)
    if len(encoded) > NAME_MAX_BYTES:
        message = f"the name of a snapshot has at most {NAME_MAX_BYTES} bytes"
        raise Failure(Exit.FAILURE, message, code=Code.INVALID)
    return CreateOwnSnapshot(inode, SUPERUSER, encoded, RealRandomness().bytes(NONCE_BYTES))


async def create(session: RequestSender, request: CreateOwnSnapshot) -> Snapshot:
    """Create a snapshot."""
    with IfKnown():
        return await session.call(request)
    return await session.call(CreateSnapshot(request.inode, request.name, request.nonce))


async def listing(leader: RequestSender, inode: int) -> Listing:
    """List the snapshots of a directory with their space, and its schedule with any problem."""
    with IfKnown():
        pages = [await leader.call(ListOwnSnapshots(inode))]
        while pages[-1].after:
            pages.append(await leader.call(ListOwnSnapshots(inode, pages[-1].after)))
        return joined(pages)
    return await without_space(leader, inode)


def joined(pages: list[SnapshotPage]) -> Listing:
    """The listing of a directory from all its pages."""
    schedule = pages[-1].schedule
    schedules = [schedule] if schedule.hourly or schedule.daily else []
    return Listing([one for page in pages for one in page.snapshots], schedules)


async def set_schedule(session: RequestSender, request: SetOwnSchedule) -> ScheduleSet:
    """Change the schedule of a directory."""
    with IfKnown():
        return await session.call(request)
    found = await session.call(ListSnapshots(request.inode))
    before = next(iter(found.schedules), Schedule(request.inode, 0, 0))
    schedule = Schedule(
        request.inode,
        before.hourly if request.hourly is None else request.hourly,
        before.daily if request.daily is None else request.daily,
    )
    await session.call(SetSchedule(request.inode, schedule.hourly, schedule.daily))
    deleted = _deleted_by_earlier_release(schedule, [one.name for one in found.snapshots])
    return ScheduleSet(without_problem(schedule), deleted, is_pending=False)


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


def removals(
    where: object, inode: int, existing: Listing, names: Sequence[str]
) -> list[RemoveOwnSnapshot]:
    """Build the requests that remove snapshots. Failure, with their names, if some do not exist."""
    return [
        RemoveOwnSnapshot(inode, SUPERUSER, one) for one in stored_names(where, existing, names)
    ]


def stored_names(where: object, existing: Listing, names: Sequence[str]) -> list[bytes]:
    """The names of snapshots as bytes. Failure, with their names, if some do not exist."""
    found = [one.snapshot.name for one in existing.snapshots]
    by_name = {shown(name): name for name in found} | {os.fsdecode(name): name for name in found}
    if missing := [name for name in names if name not in by_name]:
        raise Failure(
            Exit.FAILURE,
            f"{where} has no snapshot {', '.join(missing)}; there are:"
            f" {some([shown(name) for name in found]) or 'none'}",
            code=Code.NO_ENTRY,
        )
    return [by_name[name] for name in names]


async def remove(session: RequestSender, requests: Sequence[RemoveOwnSnapshot]) -> None:
    """Remove snapshots."""
    for request in requests:
        with IfKnown():
            await session.call(request)
            continue
        await session.call(RemoveSnapshot(request.inode, request.name))


def some(names: list[str]) -> str:
    """Format the first NAMES_SHOWN names of a list for a message."""
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(map(on_one_line, names[:NAMES_SHOWN])) + more


@contextmanager
def explained(where: object, new: str = "") -> Iterator[None]:
    """Add the remedy to the refusal of a change. ``new``: the name of a snapshot to be created."""
    try:
        yield
    except TideError as error:
        if error.code is Code.NOT_PERMITTED:
            raise not_owner(where) from None
        if error.code is Code.EXISTS and new:
            message = f"{where} has a snapshot {new} already: choose another name"
            raise Failure(Exit.FAILURE, message, code=Code.EXISTS) from None
        raise


def not_owner(where: object) -> Failure:
    """The error for a user who may not change the snapshots of a directory."""
    return Failure(
        Exit.MISSING_PREREQUISITE,
        f"{where} belongs to another user: only its owner and the administrator of the"
        " cluster can change or restore its snapshots",
        code=Code.NOT_PERMITTED,
    )
