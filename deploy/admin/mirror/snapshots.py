"""Finds, creates and removes the snapshots that a mirror has recorded."""

import os

from ....fs.errors import Code, TideError
from ....fs.messages.snapshots import RemoveSnapshot, Snapshot
from ..snapshots import requests
from ..snapshots.changes import stream_changes
from .sites import MirrorSite, VolumeView
from .state import MirrorSnapshotId


async def existing(volume: VolumeView, wanted: list[MirrorSnapshotId]) -> list[Snapshot]:
    """Those of the snapshots that exist, the oldest first."""
    if not wanted:
        return []
    times = {os.fsencode(snapshot.name): snapshot.made_ns for snapshot in wanted}
    found = [
        listed.snapshot for listed in (await requests.listing(volume.site, volume.root)).snapshots
    ]
    return [snapshot for snapshot in found if times.get(snapshot.name) in (0, snapshot.made_ns)]


async def find(volume: VolumeView, wanted: MirrorSnapshotId | None) -> VolumeView | None:
    """The tree of a snapshot, if it exists."""
    found = await existing(volume, [wanted] if wanted else [])
    return volume.at(found[0]) if found else None


async def create(volume: VolumeView, planned: MirrorSnapshotId) -> Snapshot:
    created = await volume.site.call(requests.creation(volume.root, planned.name))
    planned.made_ns = created.made_ns
    return created


async def remove_unneeded(
    volume: VolumeView, own: list[MirrorSnapshotId], needed: list[MirrorSnapshotId | None]
) -> None:
    """Remove the snapshots that are not needed from the cluster, and from the list ``own``."""
    names = {snapshot.name for snapshot in needed if snapshot is not None}
    for found in await existing(
        volume, [snapshot for snapshot in own if snapshot.name not in names]
    ):
        await remove_snapshot(volume.site, volume.root, found.name)
    own[:] = [snapshot for snapshot in own if snapshot.name in names]


async def remove_snapshot(site: MirrorSite, directory: int, name: bytes) -> None:
    """Remove a snapshot, if it exists."""
    try:
        await site.call(RemoveSnapshot(directory, name))
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise


async def differ(since: VolumeView, until: VolumeView) -> bool:
    differs = False

    def note(path: bytes, is_deep: bool) -> None:
        nonlocal differs
        differs = True

    await stream_changes(since.site, since.root, since.snapshot, until.snapshot, note)
    return differs
