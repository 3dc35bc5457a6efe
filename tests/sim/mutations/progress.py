"""Mutations that lose no data, but keep a mount from making progress: see ``catalog.py``."""

from typing import Any

import trio
from tidefs.client.coda.disconnected.connection import Connection
from tidefs.client.coda.disconnected.revalidation import Revalidation
from tidefs.client.coda.reintegration import reintegration
from tidefs.client.file_io import deferred
from tidefs.client.leases import recall_phases
from tidefs.client.vfs.stuck_files import Returns
from tidefs.fs.discovery import leader_search
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.sessions import areas
from tidefs.metaserver.sessions.stuck_leases import StuckLeases

from ..harness import links
from ..harness.checkers import progress
from .disconnection import ALONE
from .fault_scripts import outage_until_healed, scripted
from .mutation import Mutation, Patched, all_of, constants, nothing_soon, patching


def _within_a_second(connect: Any) -> Any:
    """Allow a fixed time for the whole handshake."""

    async def connect_soon(*arguments: Any, **named: Any) -> Any:
        with trio.move_on_after(1.0):
            return await connect(*arguments, **named)
        raise TideError(Code.DISCONNECTED, "no connection within 1 s")

    return connect_soon


def _without_deadline_for_reads(rows: Any) -> Any:
    phase = recall_phases.RecallPhase.FINISHING_READS
    return rows | {phase: rows[phase]._replace(limit_ms=None)}


def _returning(round_trip_s: float, *, has_logger: bool) -> Patched:
    """The mount returns from an outage, on a link of 1 Mbit/s."""
    return all_of(
        constants(links, ROUND_TRIPS_S=(round_trip_s,), RATES_BYTES_PER_S=(125_000,)),
        constants(progress, LOGGERS_IN=float(has_logger)),
        scripted(outage_until_healed),
    )


DISTANT = {**ALONE, "steps": 10, "think_max_s": 10.0, "random_links": True, "progress": True}
STUCK = {**ALONE, "mode": "strict", "steps": 1, "stuck_file": True}
HOUR_MS = 3_600_000

BROKEN_PROGRESS: dict[str, Mutation] = {
    "never-drains": Mutation(
        patched=patching(Connection, "admit", nothing_soon),
        options=DISTANT,
        set_up=_returning(0.15, has_logger=True),
    ),
    "never-revalidates": Mutation(
        patched=patching(Revalidation, "_pass", nothing_soon),
        options=DISTANT,
        set_up=_returning(0.6, has_logger=False),
    ),
    "fixed-handshake-timeout": Mutation(
        patched=patching(leader_search, "connect", _within_a_second),
        options=DISTANT,
        set_up=_returning(0.6, has_logger=False),
    ),
    "waits-for-stranded-reads": Mutation(
        patched=patching(recall_phases, "ROWS", _without_deadline_for_reads),
        options={**ALONE, "mode": "strict", "steps": 1, "stranded": True},
    ),
    "never-parks": Mutation(patched=constants(deferred, PARKED_AFTER_MS=HOUR_MS), options=STUCK),
    "reports-no-stuck-file": Mutation(
        patched=patching(Returns, "_stuck_among", nothing_soon), options=STUCK
    ),
    "reads-past-stuck-files": Mutation(
        patched=patching(StuckLeases, "of_read", lambda _: lambda *_: []), options=STUCK
    ),
    "snapshots-everything": Mutation(
        patched=patching(areas, "may_be_in_snapshot", lambda _: lambda *_: True), options=STUCK
    ),
    "ages-for-an-hour": Mutation(
        patched=constants(reintegration, AGEING_MS=HOUR_MS),
        options=DISTANT,
        set_up=_returning(0.6, has_logger=True),
    ),
}
