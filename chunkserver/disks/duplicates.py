"""Deletes the worse of two replicas of one chunk when a disk enters service.

Duplicates remain after an interrupted move, and when a failed disk returns after its chunks were
copied to the other disks. Replicas with equal versions have equal synced data.
"""

import logging
from collections.abc import Sequence

import trio

from ...fs.ids import ChunkHandle
from ..storage.chunk_table import Entry
from .open_disk import OpenDisk
from .stores import Stores

CHUNKS_PER_TURN = 1_000

log = logging.getLogger(__name__)


async def remove_duplicates(stores: Stores, new: OpenDisk) -> None:
    """Resolve the duplicates between the joining disk ``new`` and the disks in service."""
    if not stores.disks:
        return
    await stores.wait_unstaged(new)
    handles = new.handles()
    for start in range(0, len(handles), CHUNKS_PER_TURN):
        some = handles[start : start + CHUNKS_PER_TURN]
        await _resolve(stores, new, [h for h in some if stores.find(h) or stores.is_unindexed(h)])
        await trio.lowlevel.checkpoint()


async def _resolve(stores: Stores, new: OpenDisk, handles: Sequence[int]) -> None:
    worse: list[tuple[int, int]] = []
    for handle in handles:
        await stores.index(handle)
        await new.store.inventory.load(ChunkHandle(handle))
        async with stores.exclusively(handle):
            joining, existing = new.store.entry(handle), stores.entry(handle)
            if joining is None or existing is None:
                continue
            if _rank(joining) > _rank(existing):
                await stores.discard(stores.of(handle), [(handle, existing.version)])
            else:
                worse.append((handle, joining.version))
    if worse:
        log.info("disk %s: deleting %d duplicate replicas", new.path, len(worse))
        await stores.discard(new, worse)


def _rank(entry: Entry) -> tuple[int, bool]:
    return entry.version, not entry.suspect
