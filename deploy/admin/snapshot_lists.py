"""All snapshots and schedules of a cluster, with the paths of their directories."""

from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.messages.own_snapshots import ListedSnapshot, ListSchedules, ScheduleState
from ...fs.messages.snapshot_usage import ListSnapshotUsage
from ...fs.messages.snapshots import ListSnapshots, Schedule
from .batching import RequestSender
from .paths import ROOT, Directories, shown


class Listing(NamedTuple):
    """Snapshots, the oldest first, and schedules."""

    snapshots: list[ListedSnapshot]
    schedules: list[ScheduleState]


async def of_cluster(leader: RequestSender) -> tuple[Listing, dict[int, str]]:
    """Return all snapshots and schedules, and the paths of their directories that are reachable
    from the root."""
    try:
        found = Listing(await _snapshots(leader), await _schedules(leader))
    except TideError as error:
        if error.code is not Code.UNKNOWN_METHOD:
            raise
        found = await without_space(leader, 0)
    directories = {one.snapshot.directory for one in found.snapshots}
    directories |= {one.directory for one in found.schedules}
    paths = await Directories(leader, ROOT).paths(directories)
    return found, {directory: shown(path or b"/") for directory, path in paths.items()}


async def without_space(leader: RequestSender, directory: int) -> Listing:
    """List one directory, or all (0), on metaservers of release 0.2, which do not report space."""
    found = await leader.call(ListSnapshots(directory))
    return Listing(
        [ListedSnapshot(one, None) for one in found.snapshots],
        [without_problem(one) for one in found.schedules],
    )


def without_problem(schedule: Schedule) -> ScheduleState:
    """Convert a schedule from metaservers of release 0.2, which do not report its problems."""
    return ScheduleState(schedule.directory, schedule.hourly, schedule.daily, "")


async def _snapshots(leader: RequestSender) -> list[ListedSnapshot]:
    found: list[ListedSnapshot] = []
    after, end = 0, False
    while not end:
        page = await leader.call(ListSnapshotUsage(after))
        found += [ListedSnapshot(one.snapshot, one.held_bytes) for one in page.snapshots]
        after, end = page.next, page.end
    return found


async def _schedules(leader: RequestSender) -> list[ScheduleState]:
    found: list[ScheduleState] = []
    while page := (await leader.call(ListSchedules(found[-1].directory if found else 0))).schedules:
        found += page
    return found
