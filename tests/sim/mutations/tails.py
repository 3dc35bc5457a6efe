"""Mutations of open tails: see ``catalog.py``."""

from typing import Any
from unittest import mock

from tidefs.client.modlog.tail import Tail
from tidefs.fs.codec import Buffer
from tidefs.fs.messages.base import Message
from tidefs.metaserver.chunks import tail_phases
from tidefs.metaserver.sessions.tail_gate import TailGate
from tidefs.metaserver.state.effects import Context
from tidefs.metaserver.state.entries import CutTail
from tidefs.metaserver.state.operations.chunks import cut_tail
from tidefs.metaserver.state.operations.registry import OPERATIONS, Perform, Row
from tidefs.metaserver.state.tables.catalog import Tables

from ..harness import nemesis_outages
from ..harness.checkers.synced_log import Style, SyncedLog
from ..workloads import synced_loggers
from .locks import TWO
from .mutation import Mutation, Patched, all_of, constants, patching


def _ignores_the_ends(read: Any) -> Any:
    return lambda recovery, answers: read(recovery, answers)._replace(end=None)


def _cuts_any_tail(tables: Tables, request: CutTail, payload: Buffer) -> Perform:
    perform = cut_tail(tables, request, payload)

    def without_open_tails(context: Context) -> Message:
        with mock.patch.object(tables.tails, "open", {}):
            return perform(context)

    return without_open_tails


SUBTRACTING_NOTHING = patching(Tail, "unsynced", lambda _: lambda _self, changed: list(changed))
"""A writer that returns takes all its uncommitted data for unsynced."""


def _logs(style: Style, replica_first_in: float = 0, **shares: object) -> Patched:
    """For ``set_up``: logs of one style, which are stored in chunks from the start."""
    logs = constants(
        synced_loggers,
        draw_log=lambda _chance, name: SyncedLog((name,), style, 20_000),
        RECORD_PAUSES_MAX_S=(0.3,),
        **shares,
    )
    return all_of(logs, constants(nemesis_outages, REPLICA_FIRST_IN=replica_first_in))


LOGGING = {**TWO, "mode": "strict", "synced_loggers": 2, "steps": 10, "think_max_s": 0.1}
KILLED = LOGGING | {"faults": ("kill_tail_writer",), "pause_max_s": 2.0}
CUT_OFF = LOGGING | {"faults": ("silence_tail_writer",), "pause_max_s": 2.0}

BROKEN_TAILS: dict[str, Mutation] = {
    "recovers-no-end": Mutation(
        patched=patching(tail_phases, "read", _ignores_the_ends),
        options=KILLED,
        set_up=_logs(Style.APPEND),
    ),
    "shows-the-logged-size": Mutation(
        patched=patching(TailGate, "of_read", lambda _: lambda *_, **__: []),
        options=KILLED,
        set_up=_logs(Style.SOLE, LOOKS_IN=1.0),
    ),
    "cuts-open-tails": Mutation(
        patched=lambda: mock.patch.dict(OPERATIONS, {CutTail.METHOD: Row(CutTail, _cuts_any_tail)}),
        options=KILLED | {"chunkservers": 3, "replicas": 3},
        set_up=_logs(Style.APPEND, replica_first_in=1.0),
    ),
    "appends-synced-data-again": Mutation(
        patched=SUBTRACTING_NOTHING, options=CUT_OFF, set_up=_logs(Style.APPEND)
    ),
    "reports-synced-data": Mutation(
        patched=SUBTRACTING_NOTHING, options=CUT_OFF, set_up=_logs(Style.LOCKED)
    ),
    "conflicts-with-its-recovery": Mutation(
        patched=patching(Tail, "rebased", lambda _: lambda _self, known: known),
        options=CUT_OFF,
        set_up=_logs(Style.SOLE),
    ),
}
