"""Reads which volumes a source serves, and records that in the intent."""

from collections.abc import Sequence

from ....fs.coverage import elsewhere, exclusion_options, has_files
from ....fs.messages.referrals import COPY_ENDING, STATE_ENDING
from ....fs.messages.volumes import Role, Volume, VolumeState
from ...terminal.exits import Exit, Failure
from ..recovery.file_backup import has_moved
from ..recovery.volume_settings import ClusterSettings, read_settings
from ..snapshots.requests import some
from .intent import Intent
from .life_cycle import Phase, Standing
from .state import States, has_states


def is_left_over(volume: Volume) -> bool:
    """Retired, but not by a demotion, as a reopened copy is. A promotion of its mirror would make
    it a second active copy."""
    return volume.role is Role.RETIRED and volume.partner is None


async def served_by(source: States, intent: Intent) -> dict[str, Volume]:
    """The volumes that users work with, or did until a demotion. The working volumes of a
    migration are none, nor is a copy that a promotion has left as a standby."""
    copies = await source.copies()
    volumes = source.volumes
    is_promoted = any(copy.phase is Phase.PROMOTED for copy in copies.values())
    working: set[str] = set()
    for name, volume in volumes.items():
        if not name.endswith(STATE_ENDING) or volume.parent:
            continue
        # A killed migration may have left its state volume empty, and without the mark.
        if volume.inodes <= 1 or await has_states(source.site, volume.root):
            working |= {name, name.removesuffix(STATE_ENDING) + COPY_ENDING}
    names = {root: name for name, root in intent.volumes.items()}

    def is_served(volume: Volume) -> bool:
        if volume.name in working or has_moved(volume, names.get(volume.root, volume.name)):
            return False
        if is_left_over(volume):
            return False
        is_arriving = volume.state is VolumeState.PREPARED
        is_copy = copies[volume.name].standing not in (Standing.ACTIVE, Standing.RETIRED)
        return is_arriving or not (is_copy and is_promoted)

    return {
        name: volume for name, volume in volumes.items() if has_files(volume) and is_served(volume)
    }


def check_covered(source: States, intent: Intent, names: Sequence[str] = ()) -> None:
    """Failure(PARTIAL) if a wanted volume is in another cluster. ``names``: check only these."""
    omitted = sorted(
        name
        for name in {*elsewhere(source.volumes.values()).values()}
        if intent.wants(name) and (not names or name in names)
    )
    if omitted:
        raise Failure(
            Exit.PARTIAL,
            f"the mirror is incomplete; other clusters have the files of these volumes:"
            f" {some(omitted)}. Mirror those clusters too, and run `tidefs mirror run` once with"
            f" `{exclusion_options(omitted)}`",
        )


async def observe(source: States, intent: Intent) -> tuple[dict[str, Volume], ClusterSettings]:
    """Update the volumes and the referrals of an intent, in memory."""
    served = await served_by(await source.refresh(), intent)
    settings = await read_settings(
        source.site, {volume.root: volume for volume in source.volumes.values()}
    )
    intent.volumes = {name: volume.root for name, volume in served.items()}
    intent.retired = sorted(name for name, volume in served.items() if volume.role is Role.RETIRED)
    intent.referrals = settings.referrals
    intent.refusals = {name: text for name, text in intent.refusals.items() if name in served}
    return served, settings


async def intent_for(source: States, target: States) -> Intent:
    """The recorded intent, or else one that selects the volumes which release 0.5 has copied."""
    if (intent := (await target.intents()).get(source.site.cluster)) is None:
        intent = Intent(source.site.cluster, "", selected=[])
        for name, volume in target.volumes.items():
            state = await target.read(volume)
            if state is not None and state.origin.cluster == source.site.cluster:
                intent.choose([name], ())
                intent.keep = max(intent.keep, len(state.rounds))
                intent.is_promoted |= state.phase is Phase.PROMOTED
    intent.source = source.site.target.source
    return intent
