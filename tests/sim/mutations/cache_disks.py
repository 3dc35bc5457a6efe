"""Mutations of the local stores of clients: see ``catalog.py``."""

from contextlib import suppress
from typing import Any

from tidefs.client.frames import FrameFile
from tidefs.client.servers import cached_reads
from tidefs.client.wholefile.checked_file import CONFIRMED, WATCHED, CheckedFile
from tidefs.client.wholefile.descriptors import Descriptors
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.errors import TideError

from ..harness.watched_disk import WatchedFile
from .disconnection import LONG_OFFLINE, UNPLUGGED
from .mutation import Mutation, nothing, patching
from .sessions import BYTES, SESSIONS

UNCHECKED = patching(WatchedFile, "check_write_back", nothing)


def _trusts_closed_files(close: Any) -> Any:
    def trusting(self: CheckedFile) -> None:
        if self.state == WATCHED and not self.holds:
            self.state = CONFIRMED
        close(self)

    return trusting


def _closes_at_once(released: Any) -> Any:
    def closing(self: Descriptors, file: CheckedFile) -> None:
        self._released_max = 0
        released(self, file)

    return closing


def _rewrites_nothing(has_checksum: Any) -> Any:
    return lambda self, file, *, rewrites: has_checksum(self, file, rewrites=False)


def _ignores_the_error(sync: Any) -> Any:
    async def ignoring(self: FrameFile) -> None:
        with suppress(TideError):
            await sync(self)

    return ignoring


def _believes_any_block(_verified: Any) -> Any:
    return lambda self, start, cached, end: (
        [cached[:BLOCK_BYTES]] if len(cached) >= BLOCK_BYTES else None
    )


FAILING = SESSIONS | {"pause_max_s": 0.3}
OFFLINE = UNPLUGGED | {"steps": 40, "pause_max_s": 1.0}

BROKEN_CACHE_DISKS: dict[str, Mutation] = {
    "reads-lost-copies": Mutation(
        patched=UNCHECKED, options=FAILING | {"faults": ("fail_cached_copy",)}
    ),
    "publishes-lost-writes": Mutation(
        patched=UNCHECKED, options=FAILING | {"faults": ("fail_open_file",)}
    ),
    "trusts-closed-copies": Mutation(
        patched=patching(CheckedFile, "close", _trusts_closed_files),
        options=FAILING | {"faults": ("fail_cached_copy",)},
        set_up=patching(Descriptors, "released", _closes_at_once),
    ),
    "repairs-no-unsent-file": Mutation(
        patched=patching(CheckedFile, "_has_checksum", _rewrites_nothing),
        options=OFFLINE | {"faults": ("cut_off", *["fail_unsent_file"] * 4, "crash_client")},
        set_up=LONG_OFFLINE,
    ),
    "rewrites-no-log": Mutation(
        patched=patching(FrameFile, "sync", _ignores_the_error),
        options=OFFLINE | {"faults": ("cut_off", *["fail_offline_log"] * 4, "crash_client")},
        set_up=LONG_OFFLINE,
    ),
    "believes-the-disk-cache": Mutation(
        patched=patching(cached_reads._Checksums, "verified", _believes_any_block),
        options=BYTES | {"mode": "strict", "disk_cache": True, "faults": ("fail_disk_cache",)},
    ),
}
