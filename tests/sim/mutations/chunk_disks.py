"""Defects in the way that chunkservers deal with failing disks."""

from unittest import mock

from tidefs.chunkserver.disks.stores import Stores
from tidefs.chunkserver.storage import recovery
from tidefs.chunkserver.storage.chunk_format import CHUNKS
from tidefs.chunkserver.storage.chunk_table import ChunkTable
from tidefs.chunkserver.storage.journal_format import JOURNAL
from tidefs.chunkserver.storage.journal_replay import _Replay
from tidefs.chunkserver.storage.watermark import Watermark

from ..harness import nemesis_chunk_disks
from ..workloads.taste import Taste
from .locks import TWO
from .mutation import Mutation, Patched, all_of, constants, nothing, patching


def _writes(most_bytes: int, **weights: float) -> Patched:
    return lambda: mock.patch.object(Taste, "draw", return_value=Taste(weights, most_bytes))


def _failing(directory: str) -> Patched:
    return all_of(
        _writes(100_000, create=0.3, write=6.0, fsync=3.0, truncate=3.0, read=2.0),
        constants(nemesis_chunk_disks, FAILING_PREFIXES=(directory,)),
    )


def _trusts_the_journal(open_watermark):
    def open_at_lowest(self: Watermark, lowest: int) -> int | None:
        return None if open_watermark(self, lowest) is None else lowest

    return open_at_lowest


def _raises_for_boot(machine_crashed):
    async def crashed(disk) -> bool:
        if disk.exists(recovery.BOOT):
            await disk.open(recovery.BOOT).read(0, 1)
        return await machine_crashed(disk)

    return crashed


WRITING = {**TWO, "clients": 1, "applications": 2, "steps": 60, "pause_max_s": 1.0}
ALONE = WRITING | {"mode": "uncached", "chunkservers": 1, "replicas": 1}
ALONE |= {"faults": ("kill_after_failed_write_back",), "steps": 100, "pause_max_s": 0.3}
REPLICATED = WRITING | {"chunkservers": 2, "replicas": 2}
OVERWRITES = _writes(40_000, create=1.0, write=6.0, fsync=2.0, read=3.0, truncate=1.0)

BROKEN_CHUNK_DISKS = {
    "serves-suspect-replicas": Mutation(
        patched=patching(Stores, "served_version", lambda _: Stores.recent_version),
        options=REPLICATED | {"faults": ("crash_victim",)},
        set_up=OVERWRITES,
    ),
    "trusts-the-end-of-the-journal": Mutation(
        patched=patching(Watermark, "open", _trusts_the_journal),
        options=ALONE,
        set_up=_failing(JOURNAL),
    ),
    "verifies-no-unsynced-block": Mutation(
        patched=patching(_Replay, "_placed", nothing),
        options=ALONE,
        set_up=_failing(CHUNKS),
    ),
    "reports-no-damage": Mutation(
        patched=patching(ChunkTable, "report", nothing),
        options=REPLICATED
        | {"faults": ("spoil_chunk_file",), "mode": "uncached", "think_max_s": 2.0},
        set_up=_writes(40_000, create=1.0, write=2.0, fsync=4.0, read=4.0),
    ),
    "needs-its-hints": Mutation(
        patched=patching(recovery, "_machine_crashed", _raises_for_boot),
        options=WRITING | {"faults": ("damage_hint",)},
    ),
}
