"""Mutations of open tails: see ``mutations.py``."""

from typing import Any

from tidefs.client.modlog.tail import Tail
from tidefs.client.vfs.lost_changes import LostChanges
from tidefs.metaserver.chunks import tail_phases
from tidefs.metaserver.service.tail_recovery import TailRecovery
from tidefs.metaserver.sessions.tail_gate import TailGate

from . import synced_loggers
from .mutation import Mutation, Patched, all_of, constants, nothing, patching
from .mutations_locks import TWO
from .synced_log import Style, SyncedLog


def _ignores_the_ends(read: Any) -> Any:
    return lambda recovery, answers: read(recovery, [None] * len(answers))


def _logs(style: Style, **shares: object) -> Patched:
    """For ``set_up``: logs of one style, which are stored in chunks from the start."""
    return constants(
        synced_loggers,
        draw_log=lambda _chance, name: SyncedLog((name,), style, 20_000),
        RECORD_PAUSES_MAX_S=(0.3,),
        **shares,
    )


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
        patched=all_of(
            patching(TailGate, "of_read", lambda _: lambda *_, **__: []),
            patching(TailRecovery, "after_session_end", nothing),
        ),
        options=KILLED,
        set_up=_logs(Style.SOLE, LOOKS_IN=1.0),
    ),
    "appends-synced-data-again": Mutation(
        patched=patching(Tail, "unsynced", lambda _: lambda _self, changed: list(changed)),
        options=CUT_OFF,
        set_up=_logs(Style.APPEND),
    ),
    "reports-synced-data": Mutation(
        patched=patching(LostChanges, "_is_synced", nothing),
        options=CUT_OFF,
        set_up=_logs(Style.LOCKED),
    ),
}
