"""Mutations of the journal of the write-back log: see ``catalog.py``."""

from typing import Any

from tidefs.client.journal.reader import JournalContents
from tidefs.client.journal.recovery import JournalRecovery
from tidefs.client.journal.writer import JournalWriter
from tidefs.client.modlog.log import Record
from tidefs.fs.codec import Buffer

from ..harness.nemesis import KILL_BUFFERING
from ..workloads import movers
from .locks import TWO
from .mounts import HOMES, UNSENT_AT_DEATH
from .mutation import Mutation, constants, nothing_soon, patching


def _drops_the_last(unsent: Any) -> Any:
    return lambda contents, position=0: unsent(contents, position)[:-1]


def _stores_no_data(changed: Any) -> Any:
    def without_data(
        writer: JournalWriter, record: Record, data: Buffer, *more: Any, **named: Any
    ) -> bool:
        return changed(writer, record, b"" if record.request is None else data, *more, **named)

    return without_data


def _from_the_start(unsent: Any) -> Any:
    def all_changes(contents: JournalContents, _position: int = 0) -> list[Record]:
        contents.sent = 0
        return unsent(contents, min(contents.records, default=0))

    return all_changes


LOSING_THE_LAST_CHANGE = patching(JournalContents, "unsent", _drops_the_last)
KILLS = {"faults": (KILL_BUFFERING,), "pause_max_s": 2.0, "wandering": False}
MOVING = {**TWO, **KILLS, "mode": "strict", "clients": 1, "movers": 1} | {
    "steps": 15,
    "think_max_s": 0.2,
}

BROKEN_JOURNAL: dict[str, Mutation] = {
    "replays-no-last-change": Mutation(
        patched=LOSING_THE_LAST_CHANGE, options=HOMES | KILLS, set_up=UNSENT_AT_DEATH
    ),
    "replays-no-last-move": Mutation(
        patched=LOSING_THE_LAST_CHANGE, options=MOVING | {"mode": "afs"}
    ),
    "journals-no-data": Mutation(
        patched=patching(JournalWriter, "changed", _stores_no_data),
        options=MOVING | {"steps": 40},
        set_up=constants(movers, DOINGS=("copy", "copy", "overwrite")),
    ),
    "replays-applied-changes": Mutation(
        patched=patching(JournalContents, "unsent", _from_the_start),
        options=MOVING,
    ),
    "replays-no-journal": Mutation(
        patched=patching(JournalRecovery, "run", nothing_soon),
        options=MOVING,
    ),
}
