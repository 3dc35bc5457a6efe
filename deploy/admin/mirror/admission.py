"""Applies the verdict on a round: the state with which it begins, or the reason for a refusal."""

import time

from msgspec.structs import replace

from ....fs.coverage import has_files
from ....fs.messages.meta import CheckHistory, Position
from ....fs.messages.volumes import Volume
from ...terminal.console import shell_word
from ...terminal.exits import Exit, Failure
from ..leader.paths import attributes_of
from .failures import WrongDirection
from .life_cycle import Copy, RoundVerdict, kinship_of, round_verdict
from .sites import MirrorSite
from .state import MirrorOrigin, MirrorState, States

_RETAINS = "--overwrite, which retains its data in a snapshot"
_REFUSALS = {
    RoundVerdict.FORMER_SOURCE: "volume {name} of {target} is the former source. To fail back, stop"
    " its clients and add --overwrite: a snapshot then retains the work that was not mirrored",
    RoundVerdict.PROMOTED: "volume {name} of {target} was promoted: stop this mirror. To fail back,"
    " mirror in the other direction. After a drill, demote the target, and add --overwrite",
    RoundVerdict.RETIRED_LATER: "volume {name} of {target} was promoted and then retired, so it may"
    f" have newer data: mirror in the other direction, or add {_RETAINS}",
    RoundVerdict.OTHER_MIRROR: "{target} has the mirror of this volume from another cluster: check"
    f" SOURCE, or add {_RETAINS}",
    RoundVerdict.REPLACED: "{target} has the copy of another volume with this name, which the"
    f" source has replaced: run one round with {_RETAINS}",
    RoundVerdict.STATE_LOST: "{target} has lost the state of this standby: run one round with"
    f" {_RETAINS}",
    RoundVerdict.OTHER_DATA: "{target} has other data in this volume: check the order of SOURCE and"
    " TARGET, remove that volume, use a new target, or add --exclude {name}",
}
_OF_ALL_VOLUMES = (
    RoundVerdict.FORMER_SOURCE,
    RoundVerdict.PROMOTED,
    RoundVerdict.RETIRED_LATER,
)


async def admit(
    source: States, target: States, volume: Volume, departed: list[Copy], *, overwrite: bool
) -> MirrorState:
    """The state with which a round of a source volume begins; otherwise raises Failure. Only
    reads."""
    name, reverse = volume.name, await source.read(volume)
    original = await source.copy_of(volume, reverse)
    origin = MirrorOrigin(source.site.cluster, volume.root, source.site.history, Position())
    fresh = MirrorState(
        origin, time.time_ns(), original.promotions, ancestors=sorted(original.lineage)
    )
    if (copy := target.volumes.get(name)) is None:
        return fresh
    if not has_files(copy):
        raise Failure(
            Exit.FAILURE,
            f"in {target.site.name}, a referral or a retained copy has this name: remove that with"
            f" `tidefs volume unlink {shell_word(target.site.name)} {name}` or `volume remove`, or"
            f" add --exclude {name}",
        )
    state = await target.read(copy)
    known = await target.copy_of(copy, state)
    is_empty = not (await attributes_of(target.site, copy.root)).size
    kinship = kinship_of(original, known, departed, is_empty=is_empty)
    verdict = round_verdict(original, known, kinship, overwrite=overwrite)
    if verdict is RoundVerdict.TAKE_OVER:
        fresh.promotions = max(fresh.promotions, known.promotions)
        return await _taken_over(fresh, reverse, state, source.site, target.site, copy)
    if verdict is not RoundVerdict.CONTINUE:
        message = _REFUSALS[verdict].format(name=name, target=target.site.name)
        raise (
            WrongDirection(message)
            if verdict in _OF_ALL_VOLUMES
            else Failure(Exit.FAILURE, message)
        )
    assert state is not None
    if not (overwrite or await continues(state.origin, source.site)):
        raise Failure(
            Exit.FAILURE,
            f"{source.site.name} was restored or recovered, so the target may have newer data:"
            " promote the target, or add --overwrite, which retains its last round in a snapshot",
        )
    state.ancestors = sorted({*state.ancestors, *fresh.ancestors})
    state.promotions = max(state.promotions, fresh.promotions)  # the source may have been a standby
    return state


async def continues(origin: MirrorOrigin, site: MirrorSite) -> bool:
    """Whether a cluster still has the history that was recorded."""
    checked = await site.call(CheckHistory(origin.position))
    return checked.continues and site.history == origin.history


async def _taken_over(
    state: MirrorState,
    reverse: MirrorState | None,
    earlier: MirrorState | None,
    source: MirrorSite,
    target: MirrorSite,
    copy: Volume,
) -> MirrorState:
    """Inherit the volume's snapshots, and the common one of a mirror in the other direction."""
    state.has_old_quotas = True
    if earlier is not None:
        state.rounds = earlier.rounds
        state.retained = earlier.retained
        state.own_in_target += earlier.own_in_target
        state.detached = earlier.detached
    if reverse is None or reverse.origin.identity != (target.cluster, copy.root):
        return state
    state.own_in_target += reverse.own_in_source
    last = reverse.last
    is_intact = reverse.is_last_trusted and await continues(reverse.origin, target)
    if last is not None and is_intact and last.target_history == source.history:
        state.last = replace(
            last, source=last.target, target=last.source, target_history=target.history
        )
        state.examined = last.source
        state.rounds.append(last.source)
    return state
