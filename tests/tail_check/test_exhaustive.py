"""A synced append survives with its size in all interleavings, and the check finds seeded
defects."""

from unittest import mock

import pytest
from tidefs.client.modlog.tail import Tail
from tidefs.fs.messages.tails import CloseTail
from tidefs.metaserver.chunks import tail_phases
from tidefs.metaserver.chunks.tail_phases import Phase, Recovery
from tidefs.metaserver.sessions.tail_gate import TailGate
from tidefs.metaserver.state.entries import CutTail, KeepTail
from tidefs.metaserver.state.operations.registry import OPERATIONS

from ..sim.mutations.mutation import patching
from . import writer
from .search import Bounds, ViolationError, explore

QUICK, CI, FULL = pytest.mark.smoke, (pytest.mark.full, pytest.mark.ci), pytest.mark.full
EXHAUSTIVE = pytest.mark.exhaustive

ANY = "log append sync truncate"
OVERWRITE = Bounds(2, "log overwrite", "pause", other_calls=1, replicas=1)
CONFIGURATIONS = {
    "crash": (Bounds(1, faults="crash power"), QUICK),
    "return": (Bounds(1, faults="pause", other_calls=1), QUICK),
    "new-grant": (Bounds(2, faults="timeout crash"), CI),
    "dropped-commit": (Bounds(2, "log append", "drop timeout", other_calls=1), CI),
    "any-calls": (Bounds(3, ANY, "crash"), CI),
    "repair": (Bounds(1, faults="crash repair down", spares=1), CI),
    "drop-return": (Bounds(2, faults="drop pause"), CI),
    "overwrite": (OVERWRITE, CI),
    "unsynced-append": (Bounds(2, "append", "crash power"), CI),
    "truncation": (Bounds(3, "log truncate", "timeout crash"), FULL),
    "power-loss": (Bounds(1, faults="crash power power failover"), FULL),
    "three-replicas": (Bounds(1, faults="crash power timeout", replicas=3), FULL),
    "resumed-session": (Bounds(2, "log append", "pause failover"), FULL),
    "replay": (Bounds(2, faults="pause", other_calls=1), FULL),
    "unclosed": (Bounds(2, faults="unclosed timeout crash", other_calls=1), FULL),
    "last-replica": (Bounds(1, faults="pause kill down"), FULL),
    "any-calls-return": (Bounds(3, ANY, "pause"), EXHAUSTIVE),
    "return-faults": (Bounds(1, faults="pause power failover", other_calls=1), EXHAUSTIVE),
}


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(
    "bounds",
    [pytest.param(one, id=name, marks=tier) for name, (one, tier) in CONFIGURATIONS.items()],
)
def test_no_interleaving_violates_an_invariant(bounds):
    explore(bounds)


def _reads_at_once(begin):
    def broken(token, *, may_hold_lease):
        recovery = begin(token, may_hold_lease=may_hold_lease)
        return recovery if may_hold_lease else Recovery(token, Phase.READING, (0,))

    return broken


def _in_phase(before, instead):
    """A transition that leads to another phase."""

    def patch(transition):
        def broken(*arguments):
            recovery = transition(*arguments)
            return recovery._replace(phase=instead) if recovery.phase is before else recovery

        return broken

    return patch


def _needs_all(settled):
    return lambda recovery, servers: settled(recovery, servers if len(servers) > 1 else ())


def _one_more_byte(entry):
    def broken(recovery, tail):
        right = entry(recovery, tail)
        return KeepTail(right.inode, right.token, right.size + 1, right.mtime_ns)

    return broken


def _cuts_open_tails():
    row = OPERATIONS[CutTail.METHOD]

    def cut_tail(tables, request, payload):
        tables.tails.open.clear()  # only in memory
        return row.operation(tables, request, payload)

    return mock.patch.dict(OPERATIONS, {CutTail.METHOD: row._replace(operation=cut_tail)})


def _for_any_grant(covers):
    return lambda self, handle, version, *rest: covers(self, handle, self._chunk.version, *rest)


def _for_any_contents(covers):
    return lambda self, handle, version, _, size: covers(
        self, handle, version, self._data_version, size
    )


def _without_size(_):
    return lambda self: CloseTail(self.inode, self.token, 0, 0)


def _ignores_offer(_):
    return lambda self, kept: setattr(self, "kept", kept)


LOST, UNWRITTEN = "a synced byte is lost", "a byte appears that nobody wrote"
RETURN = Bounds(1, faults="pause", other_calls=1)
DEFECTS = {
    "no fence before the ends are read": (
        patching(tail_phases, "begin", _reads_at_once),
        Bounds(1, faults="pause", replicas=1),
        LOST,
    ),
    "no answer counts as no end": (
        patching(tail_phases, "read", _in_phase(Phase.STUCK, Phase.KEEPING)),
        Bounds(1, faults="crash down", replicas=1),
        LOST,
    ),
    "a replica without the latest end stays current": (
        patching(tail_phases, "read", _in_phase(Phase.EXCLUDING, Phase.KEEPING)),
        Bounds(1, faults="crash power"),
        UNWRITTEN,
    ),
    "the recovery needs two replicas": (
        patching(tail_phases, "settled", _needs_all),
        Bounds(0, faults="crash down"),
        "never end",
    ),
    "the size exceeds the synced end": (
        patching(tail_phases, "entry", _one_more_byte),
        Bounds(1, faults="crash"),
        UNWRITTEN,
    ),
    "a Commit precedes the sync of its data": (
        patching(writer, "has_unsynced_growth", lambda _: lambda _: False),
        Bounds(1, "append", "crash power"),
        UNWRITTEN,
    ),
    "an overwrite of synced data counts as synced": (
        patching(Tail, "written", lambda _: lambda self, start, end: None),
        OVERWRITE,
        LOST,
    ),
    "a grant cuts an open tail": (_cuts_open_tails, Bounds(2, faults="timeout crash"), LOST),
    "a read passes an open tail": (
        patching(TailGate, "of_read", lambda _: lambda *_, **__: []),
        Bounds(1),
        LOST,
    ),
    "a tail is used with a later grant": (
        patching(Tail, "covers", _for_any_grant),
        Bounds(2, "append sync", "pause failover", replicas=1),
        LOST,
    ),
    "a tail is used after a truncation": (
        patching(Tail, "covers", _for_any_contents),
        Bounds(3, "log truncate"),
        LOST,
    ),
    "CloseTail lacks the acknowledged end": (
        patching(Tail, "closing", _without_size),
        Bounds(1, faults="drop"),
        LOST,
    ),
    "an interrupted fsync is replayed": (
        patching(Tail, "closed", _ignores_offer),
        RETURN,
        "an append appears twice",
    ),
    "the writer does not expect the recovered version": (
        patching(Tail, "rebased", lambda _: lambda self, known: known),
        Bounds(1, faults="pause"),
        "counts as a conflict",
    ),
}


@pytest.mark.full
@pytest.mark.ci
@pytest.mark.parametrize("defect", DEFECTS)
def test_the_check_finds_a_seeded_defect(defect):
    patched, bounds, violation = DEFECTS[defect]
    with patched(), pytest.raises(ViolationError, match=violation):
        explore(bounds)
