"""Mutations of the guards against a metaserver's failing disk: see ``catalog.py``."""

from typing import Any

from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk import Disk
from tidefs.metaserver.storage import trust
from tidefs.metaserver.storage.log import Log
from tidefs.metaserver.storage.write_watch import WriteWatch

from ..harness import nemesis_meta_disks
from .mutation import ONE_MEMBER, Mutation, patching

CALLING = {
    **ONE_MEMBER,
    **dict.fromkeys(("clients", "applications", "rivals", "chunkservers"), 0),
    **dict.fromkeys(("lock_callers", "lockers", "counters", "appenders"), 0),
    "callers": 3,
    "calls": 40,
    "think_max_s": 0.2,
    "pause_max_s": 1.0,
    "kept_state": True,
}
SHORT_LOG = {"checkpoint_entries": 10, "log_segment_bytes": 1024, "calls": 120}


def _asks_only_syncs(_is_intact: Any) -> Any:
    return lambda watch: watch.loss is None


def _sends_unchecked(replace: Any) -> Any:
    return lambda ports, **fields: replace(ports, **fields | {"may_send": None})


def _trusts_any_marker(is_trusted: Any) -> Any:
    async def after_renaming(disk: Disk, cluster: str) -> bool:
        if disk.exists(trust._DOUBTED_PATH):
            disk.rename(trust._DOUBTED_PATH, trust.MARKER_PATH)
        return await is_trusted(disk, cluster)

    return after_renaming


def _needs_the_whole_log(begin: Any) -> Any:
    return lambda log, failure, header, _covered_index: begin(log, failure, header, 0)


def _only_segments(redundant_paths: Any) -> Any:
    return lambda disk: [path for path in redundant_paths(disk) if path.endswith(".log")]


BROKEN_META_DISKS: dict[str, Mutation] = {
    "checks-no-write-back": Mutation(
        patched=patching(WriteWatch, "is_intact", _asks_only_syncs),
        options=CALLING | {"faults": ("fail_working_copy",)},
    ),
    "sends-unchecked-reads": Mutation(
        patched=patching(Ports, "_replace", _sends_unchecked),
        options=CALLING | {"faults": ("fail_working_copy",)},
    ),
    "trusts-unsynced-copies": Mutation(
        patched=patching(trust, "is_trusted", _trusts_any_marker),
        options=CALLING | {"faults": ("fail_working_copy_and_kill",)},
    ),
    "needs-the-whole-log": Mutation(
        patched=patching(Log, "_begin_after_damage", _needs_the_whole_log),
        options=CALLING | SHORT_LOG | {"faults": ("damage_meta_history",), "pause_max_s": 6.0},
        set_up=patching(nemesis_meta_disks, "_redundant_paths", _only_segments),
    ),
}
