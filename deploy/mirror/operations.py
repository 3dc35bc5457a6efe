"""Run, status, verify and promote, over all volumes of a mirror."""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import trio
from msgspec.structs import replace

from ...fs.attributes import MIRROR_XATTR
from ...fs.coverage import has_files, omissions
from ...fs.errors import TideError
from ...fs.messages.volumes import Settings, SetVolume
from ..admin.snapshots.requests import some
from ..api.files.errors import os_errors
from ..console import count, echo, shell_word
from ..exits import Exit, Failure, failure_of
from ..recovery.file_backup import has_moved, remove_xattr
from ..recovery.volume_settings import ClusterSettings, SettingsRestore, read_settings
from .admission import WrongDirection, admit
from .sites import Site, View, open_site
from .state import Phase, States
from .volume import Options, VolumeMirror, existing, mirror_volume
from .walk import Walk, explained
from .worklist import open_worklist


@contextmanager
def failures() -> Iterator[None]:
    """Raise each OSError of the clients as a Failure."""
    try:
        yield
    except OSError as error:
        is_cut = isinstance(error, ConnectionError | TimeoutError)
        raise Failure(Exit.UNREACHABLE if is_cut else Exit.FAILURE, explained(error)) from None


# --- run -----------------------------------------------------------------------------------------


async def run(source: str, target: str, names: Sequence[str], options: Options) -> None:
    """One round, or with an interval rounds until cancelled. Between rounds, nothing is locked."""
    while True:
        began_s = trio.current_time()
        try:
            with failures():
                async with open_site(source) as ours, open_site(target) as theirs:
                    await run_round(ours, theirs, names, options)
        except (Failure, TideError) as error:
            if not options.every_ms or failure_of(error).exit_code == Exit.USAGE:
                raise
            echo(f"{failure_of(error).message}. The next round tries again")
        if not options.every_ms:
            return
        await trio.sleep_until(began_s + options.every_ms / 1000)


async def run_round(ours: Site, theirs: Site, names: Sequence[str], options: Options) -> None:
    """Mirror the named volumes, or all. The failure of one does not stop the others."""
    source, target = await _both(ours, theirs)
    if unknown := sorted({*names} - {*source.volumes} - {*target.volumes}):
        message = f"{ours.name} has no volume {some(unknown)}; there are: {some([*source.volumes])}"
        raise Failure(Exit.USAGE, message)
    named = [one for name, one in source.volumes.items() if not names or name in names]
    selected = [*filter(has_files, named)]
    failed: list[str] = []
    for volume in selected:
        with _step(volume.name, failed, ours, theirs):
            if (copy := target.volumes.get(volume.name)) and not has_files(copy):
                raise Failure(
                    Exit.FAILURE,
                    f"in {theirs.name}, a referral or a retained copy has this name: remove that,"
                    " or select other volumes with --volume",
                )
            await admit(source, target, volume, overwrite=options.overwrite)
    if failed and not target.root:
        raise Failure(Exit.FAILURE, f"nothing was changed; refused volumes: {some(failed)}")
    async with target.locked():
        settings = await read_settings(ours, {one.root: one for one in source.volumes.values()})
        await _note_removed(source, target, names, settings)
        inside = {one.name for volume in selected for one in settings.referrals_in(volume.name)}
        named += [source.volumes[name] for name in sorted(inside - {one.name for one in named})]
        for line in await omissions(ours, named, "mirror run {cluster} OTHER-TARGET"):
            echo(line)
        for volume in [one for one in selected if one.name not in failed]:
            with _step(volume.name, failed, ours, theirs):
                done = await mirror_volume(source, target, volume, settings, options)
                echo(
                    f"volume {volume.name}: {done.state.rounds[-1].name} is complete: {done.meter}"
                )
    if failed:
        raise Failure(
            Exit.PARTIAL if len(failed) < len(selected) else Exit.FAILURE,
            f"these volumes have failed, and stay at their last complete round: {some(failed)}",
        )


async def _both(ours: Site, theirs: Site) -> tuple[States, States]:
    if ours.cluster == theirs.cluster:
        raise WrongDirection(
            f"{ours.name} and {theirs.name} are the same cluster, or copies of one: create the"
            " target with `tidefs up`"
        )
    await ours.check_usable()
    await theirs.check_usable()
    return await States(ours).refresh(), await States(theirs).refresh()


@contextmanager
def _step(name: str, failed: list[str], *sites: Site) -> Iterator[None]:
    try:
        with failures(), os_errors():
            yield
    except WrongDirection:
        raise
    except Failure as failure:
        echo(f"volume {name} has failed: {failure.message}")
        failed.append(name)
        for site in sites:
            if not site.meta.is_linked or site.session not in (None, site.meta.session):
                raise Failure(
                    Exit.UNREACHABLE,
                    f"the connection to {site.name} was lost. The last complete round is intact:"
                    " check the link and that cluster, and repeat the command",
                ) from None


async def _note_removed(
    source: States, target: States, names: Sequence[str], settings: ClusterSettings
) -> None:
    """End the rounds of volumes that the source has lost. One that has become a referral records
    that referral, so that a promotion restores it even without a later round of its parent."""
    served = {name for name, one in source.volumes.items() if has_files(one)}
    by_root = {one.root: one for one in source.volumes.values()}
    for name in sorted({*(names or target.volumes)} & {*target.volumes} - served):
        volume = target.volumes[name]
        state = await target.read(volume)
        if state and state.phase is Phase.MIRRORING and state.origin.cluster == source.site.cluster:
            state.is_source_removed = True
            successors = [one for one in settings.referrals if one.name == name]
            if state.last is not None:
                state.last.settings.referrals = successors
            origin = by_root.get(state.origin.root)
            fate = "was removed from the source"
            if successors or (origin is not None and has_moved(origin, name)):
                fate = "is in another cluster now, so it gets no further rounds"
            await target.write(volume, state)
            await remove_xattr(target.site, volume.root, MIRROR_XATTR)
            echo(
                f"volume {name} {fate}. Its mirror stays until you run"
                f" `tidefs volume remove {shell_word(target.site.name)} {name} --force`"
            )
        elif names and name not in source.volumes:
            message = f"only the target has a volume {name}: check the order of SOURCE and TARGET"
            raise WrongDirection(message)


# --- status --------------------------------------------------------------------------------------


@dataclass(frozen=True)
class VolumeStatus:
    """``snapshot``: that of the newest complete round, if any. ``lag_s`` None: no round is due."""

    volume: str
    source_cluster: str
    state: str
    snapshot: str | None
    lag_s: float | None
    retained: list[str]


async def _mirrors(target: States) -> list[VolumeMirror]:
    found = []
    for volume in filter(has_files, target.volumes.values()):
        if (state := await target.read(volume)) is not None:
            found.append(VolumeMirror(target, volume, state, Options()))
            await found[-1].settle()
    if not found:
        message = (
            f"{target.site.name} is not the target of a mirror: name the cluster with the copy"
        )
        raise Failure(Exit.FAILURE, message)
    return found


async def status(target: str) -> list[VolumeStatus]:
    """Needs neither the source nor the lock."""
    async with open_site(target) as site:
        return [await _status(one) for one in await _mirrors(await States(site).refresh())]


async def _status(mirror: VolumeMirror) -> VolumeStatus:
    state, lag_s = mirror.state, None
    rounds = [os.fsdecode(one.name) for one in await existing(mirror.live, state.rounds)]
    retained = [os.fsdecode(one.name) for one in await existing(mirror.live, state.retained)]
    if state.phase is not Phase.MIRRORING:
        word = "promoted" if state.phase is Phase.PROMOTED else "promoting"
    elif state.is_source_removed:
        word = "source-moved" if state.last and state.last.settings.referrals else "source-removed"
    else:
        is_complete = state.last and state.last.target.name in rounds and not state.copying
        word = "complete" if is_complete else "unfinished"
        lag_s = max(0, time.time_ns() - mirror.data_ns) / 1e9
    newest = rounds[-1] if rounds else None
    return VolumeStatus(mirror.volume.name, state.origin.cluster, word, newest, lag_s, retained)


# --- verify --------------------------------------------------------------------------------------


async def verify(source: str, target: str, say: Callable[[str], None]) -> None:
    """Compare the two snapshots of each volume's last round, and the target with its snapshot."""
    async with open_site(source) as ours, open_site(target) as theirs:
        origins, states = await _both(ours, theirs)
        if all(one.state.origin.cluster != ours.cluster for one in await _mirrors(states)):
            raise WrongDirection(f"{theirs.name} is no mirror of {ours.name}: check both arguments")
        failed: list[str] = []
        async with states.locked():
            mirrors = {
                one.state.origin.root: one
                for one in await _mirrors(states)
                if one.state.origin.cluster == ours.cluster
            }
            volumes = [*origins.volumes.values()]
            for line in await omissions(ours, volumes, "mirror verify {cluster} OTHER-TARGET"):
                say(line)
            for volume in filter(has_files, volumes):
                if volume.root not in mirrors:
                    say(f"volume {volume.name} is not mirrored")
                    continue
                with _step(volume.name, failed, ours, theirs):
                    await _verify(mirrors[volume.root], View(ours, volume.root), say)
        if failed:
            raise Failure(Exit.FAILURE, f"these volumes have failed verification: {some(failed)}")


async def _verify(mirror: VolumeMirror, source: View, say: Callable[[str], None]) -> None:
    common, state, differences = await mirror.common(source), mirror.state, 0
    if common is None or state.last is None:
        raise Failure(Exit.FAILURE, "it has no common snapshot: run `tidefs mirror run`")

    def report(difference: str) -> None:
        nonlocal differences
        differences += 1
        say(f"volume {mirror.volume.name}: {difference}")

    with open_worklist() as worklist:
        walk = Walk(*common, worklist, mirror.meter)
        walk.add(b"", True)
        await walk.compare(report, data=True)
    if differences:
        state.is_last_trusted = False
        await mirror.save()
    elif state.phase is Phase.MIRRORING and state.copying is None:
        await mirror.compare_live(common.target, lambda text: report(f"the live {text}"))
    if differences:
        found = count(differences, "entry differs", "entries differ")
        raise Failure(Exit.FAILURE, f"{found}: the next `tidefs mirror run` repairs that")
    entries = count(mirror.meter.entries, "entry", "entries")
    say(f"volume {mirror.volume.name}: {state.last.source.name} is equal on both sides: {entries}")


# --- promote -------------------------------------------------------------------------------------


async def promote(target: str) -> None:
    """Make the target a cluster in its own right. A repetition never changes a promoted volume."""
    async with open_site(target) as site:
        states = await States(site).refresh()
        await _mirrors(states)
        async with states.locked():
            mirrors = [
                one for one in await _mirrors(states) if one.state.phase is not Phase.PROMOTED
            ]
            for one in mirrors:
                if one.state.phase is Phase.MIRRORING:
                    one.state.phase = Phase.PROMOTING
                    one.state.promotions += 1
                    await one.save()
            for one in mirrors:
                if one.state.phase is Phase.PROMOTING:
                    await one.roll_back()
                    one.state.phase = Phase.CONFIGURING
                    await one.save()
            is_whole = await _configure(states, mirrors)
            for one in mirrors:
                is_whole &= await _release(one)
        if not is_whole:
            raise Failure(
                Exit.PARTIAL,
                f"{site.name} is promoted, except as stated above: check those volumes, and use"
                " `tidefs volume mount` or `tidefs snapshot keep`",
            )
        echo(f"{site.name} is promoted" + (" already: nothing was changed" if not mirrors else ""))


async def _configure(states: States, mirrors: list[VolumeMirror]) -> bool:
    saved = []
    for one in mirrors:
        if (last := one.state.last) is not None:
            place = None if one.state.is_source_removed else last.settings.place
            saved.append(replace(last.settings, place=place))
            await states.site.call(SetVolume(one.volume.root, Settings(copies=saved[-1].replicas)))
    return await SettingsRestore(states.site, (await states.refresh()).volumes).apply(saved)


async def _release(mirror: VolumeMirror) -> bool:
    """End the promotion of a volume, and return whether it has a complete round."""
    snapshot = (await _status(mirror)).snapshot
    outcome = (
        f"has the files of {snapshot}" if snapshot else "has no complete round, and may lack data"
    )
    echo(f"volume {mirror.volume.name} {outcome}")
    await mirror.remove_working_snapshots()
    await remove_xattr(mirror.live.site, mirror.volume.root, MIRROR_XATTR)
    mirror.state.phase = Phase.PROMOTED
    await mirror.save()
    return snapshot is not None
