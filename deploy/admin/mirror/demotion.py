"""`tidefs mirror demote`: retires the volumes of a source."""

from collections.abc import Sequence

from ....fs.escapes import on_one_line
from ....fs.messages.roles import FindWriters, SetRole
from ....fs.messages.volumes import OtherCluster, Role, Volume
from ...terminal.console import echo, shell_word
from ...terminal.exits import Exit, Failure
from ..leader.paths import Directories, shown
from ..snapshots.requests import some
from .contact import meet, report_rivals
from .failures import WrongDirection
from .life_cycle import Standing
from .prospects import record_intent
from .rounds import RunOptions, run_round
from .sites import MirrorSite, open_site
from .source_volumes import intent_for
from .state import States

_IN_USE = (Standing.ACTIVE, Standing.RETIRED)
"""A repeated command finds the volumes retired."""


async def demote(source: str, target: str | None, names: Sequence[str], *, force: bool) -> None:
    """Without ``target``, retire the volumes that have a copy anywhere. ``names``: only these."""
    async with open_site(source) as ours:
        if target is None:
            await _alone(await States(ours).refresh(), names, force=force)
        else:
            async with open_site(target) as theirs:
                await _with_target(*await meet(ours, theirs, is_quiet=True), names, force=force)


async def _alone(source: States, names: Sequence[str], *, force: bool) -> None:
    copies = await source.copies()
    own = [source.volumes[name] for name, copy in copies.items() if copy.standing in _IN_USE]
    volumes = _chosen(
        [volume for volume in own if volume.partner or volume.rival], names, source.site
    )
    await _check_unused(source.site, volumes, force=force)
    await _retire(source, volumes, None)
    echo("No round has copied the last changes. A mirror into this cluster retains them")


async def _with_target(
    source: States, target: States, names: Sequence[str], *, force: bool
) -> None:
    ours, theirs = await source.copies(), await target.copies()
    related = [
        source.volumes[name]
        for name, copy in ours.items()
        if copy.standing in _IN_USE and name in theirs and copy.is_related(theirs[name])
    ]
    volumes = _chosen(related, names, source.site)
    old = shell_word(source.site.name)
    new = shell_word(target.site.name)
    if replaced := [volume for volume in volumes if theirs[volume.name].is_in_service]:
        await _check_unused(source.site, replaced, force=force)
        await _retire(source, replaced, target.site.as_other)
        await report_rivals(await source.refresh(), await target.refresh())
        is_later = all(
            theirs[volume.name].promotions > ours[volume.name].promotions for volume in replaced
        )
        echo(
            f"To make {source.site.name} the standby, run `tidefs mirror run {new} {old}"
            f"{'' if is_later else ' --overwrite'}`: a snapshot then retains the work that was not"
            " mirrored"
        )
    elif any(theirs[volume.name].standing is Standing.STANDBY for volume in volumes):
        await _switch(source, target, names, force=force)
        echo(f"{target.site.name} has all their changes: run `tidefs mirror promote {new}`")
    else:
        raise WrongDirection(
            f"{target.site.name} has no active or standby copy of these volumes, so nothing was"
            " retired: check the order of SOURCE and TARGET, or finish its promotion"
        )


async def _switch(source: States, target: States, names: Sequence[str], *, force: bool) -> None:
    """The first round keeps the pause short, and fails unless a promotion would work."""
    options = RunOptions(names or (await intent_for(source, target)).selected or ())
    try:
        await run_round(source, target, options)
    except Failure as failure:
        if failure.exit_code != Exit.PARTIAL or not force:
            message = f"{failure.message}\nThis command has retired no volume"
            raise Failure(Exit(failure.exit_code), message) from None
    intent = await intent_for(source, target)
    wanted = [
        name for name in intent.volumes if intent.wants(name) and (not names or name in names)
    ]
    if not wanted:
        raise WrongDirection(
            f"all these volumes are excluded from the mirror to {target.site.name}, so none was"
            " retired: name the volumes with --volume"
        )
    volumes = [source.volumes[name] for name in wanted]
    await _check_unused(source.site, volumes, force=force)
    async with target.locked():  # first, so that the health shows a command that is killed later
        intent = await intent_for(source, target)
        intent.retired = sorted({*intent.retired, *wanted})
        await record_intent(target, intent)
    await _retire(source, volumes, target.site.as_other)
    try:
        await run_round(source, target, options)
    except Failure as failure:
        raise Failure(
            Exit(failure.exit_code),
            f"{failure.message}\nThe volumes stay retired. Repeat the command, or return to work"
            f" with `tidefs mirror promote {shell_word(source.site.name)} --force`",
        ) from None
    intent = await intent_for(source, target)
    if not names and (
        added := [name for name in {*intent.volumes} - {*wanted} if intent.wants(name)]
    ):
        message = f"these volumes were created meanwhile: {some(sorted(added))}. Repeat the command"
        raise Failure(Exit.PARTIAL, message)


def _chosen(volumes: list[Volume], names: Sequence[str], site: MirrorSite) -> list[Volume]:
    unknown = sorted({*names} - {volume.name for volume in volumes})
    if unknown or not volumes:
        which = f" {some(unknown)}" if unknown else ""
        raise WrongDirection(
            f"{site.name} has no active volume{which} that is known to have a copy: give the"
            " cluster with the original as SOURCE, and that with the copy as TARGET"
        )
    return [volume for volume in volumes if not names or volume.name in names]


async def _check_unused(site: MirrorSite, volumes: list[Volume], *, force: bool) -> None:
    active = [] if force else [volume for volume in volumes if volume.role is Role.ACTIVE]
    if lines := [line for volume in active for line in await _writers(site, volume)]:
        heading = "no volume was retired: stop these programs, or add --force, and they get EROFS"
        raise Failure(Exit.BUSY, "\n  ".join([heading, *lines]))


async def _retire(source: States, volumes: list[Volume], partner: OtherCluster | None) -> None:
    site = source.site
    for volume in volumes:
        await source.note_copies(volume, partner or volume.partner or volume.rival, volume.rival)
        await site.call(SetRole(volume.root, Role.RETIRED))
    echo(f"these volumes of {site.name} are retired: {some([volume.name for volume in volumes])}")
    copies = await (await source.refresh()).copies()
    if others := [name for name, copy in copies.items() if copy.is_in_service]:
        echo(f"these volumes stay active there, and are not part of the switch: {some(others)}")


async def _writers(site: MirrorSite, volume: Volume) -> list[str]:
    found = await site.call(FindWriters(volume.root))
    paths = await Directories(site, volume.root).names_of(
        blocker.inode for blocker in found.blockers
    )
    return [
        on_one_line(
            f"{shown(paths.get(blocker.inode, [b'an unnamed file'])[0])} in volume {volume.name} is"
            f" open for writing or locked: client process {blocker.pid} on {blocker.host}"
        )
        for blocker in found.blockers
    ]
