"""What every command does first that reaches two clusters: it looks for two active copies."""

from ....fs.coverage import has_files, location_of
from ....fs.messages.volumes import OtherCluster, Volume, VolumeState
from ...terminal.console import echo, shell_word
from ..snapshots.requests import some
from .failures import WrongDirection
from .life_cycle import Copy, are_rivals
from .sites import MirrorSite
from .state import States


async def meet(
    ours: MirrorSite, theirs: MirrorSite, *, is_quiet: bool = False
) -> tuple[States, States]:
    """The states of both clusters, with the rivals reported."""
    if ours.cluster == theirs.cluster:
        raise WrongDirection(
            f"{ours.name} and {theirs.name} are the same cluster, or copies of one: create the"
            " target with `tidefs up`"
        )
    await ours.check_usable()
    await theirs.check_usable()
    source, target = await States(ours).refresh(), await States(theirs).refresh()
    await report_rivals(source, target, is_quiet=is_quiet)
    return source, target


async def report_rivals(first: States, second: States, *, is_quiet: bool = False) -> None:
    """Record in the health of both clusters which volumes are active in both, and which are not."""
    copies = {side: await side.copies() for side in (first, second)}
    both = {
        name
        for name in copies[first].keys() & copies[second].keys()
        if are_rivals(copies[first][name], copies[second][name])
    }
    if both and not is_quiet:
        names = f"{first.site.name} and {second.site.name}"
        echo(
            f"warning: both {names} accept changes of these volumes: {some(sorted(both))}. Run"
            " `tidefs mirror demote OLD NEW`, where NEW is the cluster that stays in use"
        )
    moved = await _moved_rivals(first, copies[first], second)
    moved |= await _moved_rivals(second, copies[second], first)
    for side, other in ((first, second.site), (second, first.site)):
        for name, volume in side.volumes.items():
            if name in both | moved:
                await _set_rival(side, volume, other.as_other)
            elif volume.rival is not None and volume.rival.cluster == other.cluster:
                await _set_rival(side, volume, None)


async def _moved_rivals(here: States, copies: dict[str, Copy], there: States) -> set[str]:
    """The active volumes of which the other cluster has moved a relative to a third cluster."""
    found: set[str] = set()
    served = {volume.root for volume in there.volumes.values() if has_files(volume)}
    for name, copy in copies.items():
        referral = there.volumes.get(name)
        if not (copy.is_in_service and referral and referral.state is VolumeState.REFERRAL):
            continue
        roots = {root for cluster, root in copy.lineage if cluster == there.site.cluster}
        has_left = roots - served or any(map(copy.is_related, await there.departed()))
        location = await location_of(there.site, referral.root)
        if has_left and location is not None and location.key != copy.identity:
            found.add(name)
            echo(
                f"warning: {here.site.name} accepts changes of volume {name}, but {there.site.name}"
                f" has moved that volume to {location.contact.name}, which does so too. Run `tidefs"
                f" mirror demote {shell_word(here.site.name)} --volume {name}`, or remove the"
                " referral with `tidefs volume unlink`"
            )
    return found


async def _set_rival(side: States, volume: Volume, rival: OtherCluster | None) -> None:
    await side.note_copies(volume, volume.partner, rival)
