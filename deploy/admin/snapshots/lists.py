"""All snapshots and schedules of a cluster, with the paths of their directories."""

from typing import NamedTuple

from ....fs.errors import Code, TideError
from ....fs.messages.own_snapshots import ListedSnapshot, ListSchedules, ScheduleSet, ScheduleState
from ....fs.messages.snapshot_usage import ListSnapshotUsage
from ....fs.messages.snapshots import ListSnapshots, Schedule
from .. import results
from ..leader.batching import RequestSender
from ..leader.paths import ROOT, Directories, shown


class Listing(NamedTuple):
    """Snapshots, the oldest first, and schedules."""

    snapshots: list[ListedSnapshot]
    schedules: list[ScheduleState]


class IfKnown:
    """A block that ends without an error if the metaservers do not know one of its requests."""

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, TideError) and error.code is Code.UNKNOWN_METHOD


async def all_snapshots(leader: RequestSender) -> list[results.Snapshot]:
    """All snapshots, the oldest first."""
    found = await _snapshots(leader)
    paths = await _paths(leader, {one.snapshot.directory for one in found})
    return [snapshot_of(one, paths.get(one.snapshot.directory, "")) for one in found]


async def all_schedules(leader: RequestSender) -> list[results.Schedule]:
    """All schedules."""
    found = await _schedules(leader)
    paths = await _paths(leader, {one.directory for one in found})
    return [schedule_of(one, paths.get(one.directory, "")) for one in found]


def snapshot_of(listed: ListedSnapshot, path: str) -> results.Snapshot:
    """Describe a snapshot of the directory at ``path``."""
    one = listed.snapshot
    return results.Snapshot(path, one.directory, shown(one.name), one.made_ns, listed.held_bytes)


def schedule_of(state: ScheduleState, path: str) -> results.Schedule:
    """Describe the schedule of the directory at ``path``."""
    return results.Schedule(path, state.directory, state.hourly, state.daily, state.problem)


def change_of(reply: ScheduleSet, path: str) -> results.ScheduleChange:
    """Describe a change of the schedule of the directory at ``path``."""
    return results.ScheduleChange(
        schedule_of(reply.schedule, path), reply.deleted, reply.is_pending
    )


async def _paths(leader: RequestSender, directories: set[int]) -> dict[int, str]:
    """The paths of the directories that are reachable from the root."""
    paths = await Directories(leader, ROOT).paths(directories)
    return {directory: shown(path or b"/") for directory, path in paths.items()}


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
    with IfKnown():
        while not end:
            page = await leader.call(ListSnapshotUsage(after))
            found += [ListedSnapshot(one.snapshot, one.held_bytes) for one in page.snapshots]
            after, end = page.next, page.end
        return found
    return (await without_space(leader, 0)).snapshots


async def _schedules(leader: RequestSender) -> list[ScheduleState]:
    found: list[ScheduleState] = []
    with IfKnown():
        while page := (
            await leader.call(ListSchedules(found[-1].directory if found else 0))
        ).schedules:
            found += page
        return found
    return (await without_space(leader, 0)).schedules
