"""Predicts what the removal of a volume, or a change of its settings, would destroy."""

from itertools import takewhile

import trio

from ...fs.messages.snapshots import SetTrash
from ...fs.messages.volume_losses import Amount, PreviewRemoval, PreviewSettings, VolumeLosses
from ...fs.messages.volumes import RemoveVolume, Settings, SetVolume
from ..sessions.leases import NO_SESSION
from ..state.machine import State
from ..state.read_requests import Answer
from ..state.tables.catalog import Tables
from .leader import Leader
from .trash_purger import NAMES_AT_ONCE, walk_trash

COUNTED_MAX = 20_000
"""The most names in the trash that one request examines."""


async def preview_removal(leader: Leader, request: PreviewRemoval) -> Answer:
    """Answer a ``PreviewRemoval``."""
    state = leader.state
    tables = state.tables
    root = request.root
    await _recall_buffered(leader, root)
    state.precheck(RemoveVolume(root, request.force))
    live = tables.volumes.without_trash(tables.volumes.require(root))
    is_empty = not tables.inodes.require(root).size  # then only open, deleted files are counted
    files = Amount() if is_empty else Amount(live.inodes - 1, live.stored_bytes)
    snapshots = _snapshots(tables, root)
    detached = tuple(
        volume.name
        for volume in state.volumes()
        if volume.parent and tables.inodes.require(volume.parent).volume == root
    )
    trash, is_bound = await _expiring(leader, root, 0)
    return Answer(VolumeLosses(files, snapshots, trash, is_bound, detached))


async def preview_settings(leader: Leader, request: PreviewSettings) -> Answer:
    """Answer a ``PreviewSettings``."""
    state = leader.state
    tables = state.tables
    root = request.root
    retention_s = request.trash_s
    tables.volumes.require(root)
    if retention_s is not None:
        state.precheck(SetTrash(root, retention_s))
        if retention_s >= (tables.trash.retention_s(root) or 0):
            retention_s = None
    if retention_s is None and request.settings == Settings():
        return Answer(VolumeLosses())
    await _recall_buffered(leader, root)
    stored_bytes = tables.volumes.require(root).stored_bytes + _snapshots(tables, root).stored_bytes
    replicas = _lowered_replicas(state, root, request.settings) if stored_bytes else None
    trash, is_bound = Amount(), False
    if _displaces_trash(tables, root, request.settings):
        trash, is_bound = _whole_trash(tables, root), True
    elif retention_s is not None:
        trash, is_bound = await _expiring(leader, root, retention_s)
    return Answer(
        VolumeLosses(
            trash=trash, is_trash_bound=is_bound, replicas=replicas, replicated_bytes=stored_bytes
        )
    )


async def _recall_buffered(leader: Leader, root: int) -> None:
    """Let the mounts send their buffered changes, as they must before the change itself."""
    leader.state.tables.volumes.require(root)
    with leader.coherence.changing(NO_SESSION, SetVolume(root, Settings())) as pending:
        await leader.coherence.wait_free(pending)


def _snapshots(tables: Tables, root: int) -> Amount:
    epochs = tables.history.list.of_volume(root)
    return Amount(len(epochs), sum(map(tables.history.space.of, epochs)))


def _lowered_replicas(state: State, root: int, settings: Settings) -> tuple[int, int] | None:
    before = state.replica_count_of(root)
    after = before if settings.copies is None else settings.copies or state.totals.replicas
    return (before, after) if after < before else None


def _displaces_trash(tables: Tables, root: int, settings: Settings) -> bool:
    """Whether a lower quota makes the leader purge trash (``TrashPurger``)."""
    volume = tables.volumes.get(root)
    trash = tables.trash.of(root)
    return any(
        in_trash and after and after < used and not 0 < before <= after
        for in_trash, used, before, after in (
            (trash.stored_bytes, volume.stored_bytes, volume.bytes_max, settings.bytes_max),
            (trash.inodes, volume.inodes, volume.inodes_max, settings.inodes_max),
        )
    )


def _whole_trash(tables: Tables, root: int) -> Amount:
    trash = tables.trash.of(root)
    return Amount(trash.inodes, trash.stored_bytes)


async def _expiring(leader: Leader, root: int, retention_s: int) -> tuple[Amount, bool]:
    """The files in the trash that are older than a retention, and whether that is only a bound.

    The names are counted, because the usage of the trash omits a file that a mount still has open.
    """
    tables = leader.state.tables
    if tables.trash.bins.count_in(root):
        return _whole_trash(tables, root), True
    until_ns = leader.state.totals.time_ns - retention_s * 10**9
    hours = {hour.number for hour in tables.trash.tree.hours(root) if hour.last_ns <= until_ns}
    names = takewhile(lambda name: name[0] in hours, walk_trash(tables.trash.tree, root))
    sizes: dict[int, int] = {}
    for examined, (_, _, entry) in enumerate(names, 1):
        if not entry.is_directory and (inode := tables.inodes.get(entry.target)) is not None:
            sizes[inode.number] = inode.stored_bytes
        if examined == COUNTED_MAX:
            return _whole_trash(tables, root), True
        if examined % NAMES_AT_ONCE == 0:
            await trio.lowlevel.checkpoint()
    return Amount(len(sizes), sum(sizes.values())), False
