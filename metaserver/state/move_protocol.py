"""The decisions of the two-phase commit that moves a volume (`docs/design/referrals.md`). Does no
I/O.

Each party logs the result of a function before it acts on it. `tests/move_check/` runs these
functions in all interleavings.
"""

from typing import NamedTuple

from msgspec.structs import replace

from ...fs.messages.referrals import MoveProgress, Phase
from ...fs.messages.volumes import VolumeState

UNKNOWN = MoveProgress(Phase.ABORTED)
"""The progress of a move that the coordinator has forgotten."""

# --- the coordinator -----------------------------------------------------------------------------


def after_source_report(progress: MoveProgress, state: VolumeState) -> MoveProgress:
    if progress.phase is Phase.OPEN and state is VolumeState.FROZEN:
        return _counted(replace(progress, has_source_voted=True))
    if progress.phase is Phase.COMMITTED and state is VolumeState.MOVED:
        return replace(progress, phase=Phase.RELEASED)
    return after_abort(progress) if state is VolumeState.ACTIVE else progress


def after_target_report(progress: MoveProgress, state: VolumeState) -> MoveProgress:
    if progress.phase is Phase.OPEN and state is VolumeState.PREPARED:
        return _counted(replace(progress, has_target_voted=True))
    if state is not VolumeState.ACTIVE:
        return progress
    return replace(progress, phase=Phase.DONE if is_committed(progress.phase) else Phase.ABORTED)


def after_abort(progress: MoveProgress) -> MoveProgress:
    return replace(progress, phase=Phase.ABORTED) if progress.phase is Phase.OPEN else progress


def _counted(progress: MoveProgress) -> MoveProgress:
    is_unanimous = progress.has_source_voted and progress.has_target_voted
    return replace(progress, phase=Phase.COMMITTED) if is_unanimous else progress


def is_committed(phase: Phase) -> bool:
    """Whether the path leads to the target."""
    return phase not in (Phase.OPEN, Phase.ABORTED)


def may_forget(phase: Phase) -> bool:
    """Whether no participant would be misled by ``UNKNOWN``."""
    return phase in (Phase.DONE, Phase.ABORTED)


# --- a participant -------------------------------------------------------------------------------


class Standing(NamedTuple):
    """The state of a volume, and whether its coordinator must still be told."""

    state: VolumeState
    reports: bool


def may_join(state: VolumeState) -> bool:
    """Whether a volume may vote in a new move."""
    return state is VolumeState.ACTIVE


def may_report(state: VolumeState, *, has_leases: bool) -> bool:
    """The report of MOVED lets the target accept writes, which must not outdate any lease."""
    return state is not VolumeState.MOVED or not has_leases


def after_answer(state: VolumeState, phase: Phase) -> Standing:
    """The consequence of the coordinator's answer to the report of ``state``."""
    if state is VolumeState.FROZEN and is_committed(phase):
        return Standing(VolumeState.MOVED, reports=True)
    if state is VolumeState.PREPARED and phase in (Phase.RELEASED, Phase.DONE):
        return Standing(VolumeState.ACTIVE, reports=True)
    if state is VolumeState.MOVED:
        return Standing(state, reports=phase is Phase.COMMITTED)
    if may_forget(phase):
        return Standing(VolumeState.ACTIVE, reports=False)
    return Standing(state, reports=True)
