"""All snapshots and schedules of a cluster, with the paths of their directories."""

import os
from typing import NamedTuple

from ....fs.messages.own_snapshots import ListedSnapshot, ListSchedules, ScheduleState
from ....fs.messages.snapshot_usage import ListSnapshotUsage
from ....fs.messages.volumes import ListVolumes
from .. import results
from ..leader.batching import RequestSender
from ..leader.paths import ROOT, Directories, shown


class Listing(NamedTuple):
    """Snapshots, the oldest first, and schedules."""

    snapshots: list[ListedSnapshot]
    schedules: list[ScheduleState]


async def all_snapshots(leader: RequestSender) -> list[results.Snapshot]:
    """All snapshots, the oldest first."""
    found = await _all_listed(leader)
    paths = await _paths(leader, {listed.snapshot.directory for listed in found})
    return [snapshot_of(listed, paths.get(listed.snapshot.directory, "")) for listed in found]


async def by_volume(leader: RequestSender) -> dict[str, list[results.Snapshot]]:
    """The snapshots of each volume, the oldest first. Their paths begin at the volume's root, and
    are not escaped."""
    volumes = (await leader.call(ListVolumes())).volumes
    names = {volume.root: volume.name for volume in volumes if not volume.removed}
    found = await _all_listed(leader)
    directories = {listed.snapshot.directory for listed in found}
    places = await Directories(leader, ROOT).places(directories, names)
    grouped: dict[str, list[results.Snapshot]] = {name: [] for name in names.values()}
    for listed in found:
        if place := places.get(listed.snapshot.directory):
            root, path = place
            grouped[names[root]].append(snapshot_of(listed, os.fsdecode(path or b"/")))
    return grouped


async def _all_listed(leader: RequestSender) -> list[ListedSnapshot]:
    found: list[ListedSnapshot] = []
    after = 0
    end = False
    while not end:
        page = await leader.call(ListSnapshotUsage(after))
        found += [ListedSnapshot(usage.snapshot, usage.held_bytes) for usage in page.snapshots]
        after = page.next
        end = page.end
    return found


async def all_schedules(leader: RequestSender) -> list[results.Schedule]:
    """All schedules."""
    found: list[ScheduleState] = []
    while page := (await leader.call(ListSchedules(found[-1].directory if found else 0))).schedules:
        found += page
    paths = await _paths(leader, {schedule.directory for schedule in found})
    return [schedule_of(schedule, paths.get(schedule.directory, "")) for schedule in found]


def snapshot_of(listed: ListedSnapshot, path: str) -> results.Snapshot:
    """Describe a snapshot of the directory at ``path``."""
    snapshot = listed.snapshot
    return results.Snapshot(
        path, snapshot.directory, shown(snapshot.name), snapshot.made_ns, listed.held_bytes
    )


def schedule_of(state: ScheduleState, path: str) -> results.Schedule:
    """Describe the schedule of the directory at ``path``."""
    return results.Schedule(path, state.directory, state.hourly, state.daily, state.problem)


async def _paths(leader: RequestSender, directories: set[int]) -> dict[int, str]:
    """The paths of the directories that are reachable from the root."""
    paths = await Directories(leader, ROOT).paths(directories)
    return {directory: shown(path or b"/") for directory, path in paths.items()}
