"""Moves a volume to another cluster: checks, copies, switches, and cleans up. It can be repeated
after a failure at any step."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import trio

from ....fs.errors import TideError
from ....fs.messages.referrals import Contact, Location
from ....fs.messages.volumes import VolumeState
from ...terminal.console import echo, shell_word
from ...terminal.exits import Exit, Failure, failure_of
from ..leader.member_clusters import member_target, reach_limit
from ..mirror.failures import failures
from ..mirror.sites import MirrorSite, VolumeView, contact_at, open_site
from ..mirror.state import MirrorSnapshotId, MirrorState, States
from ..recovery.file_backup import living_volumes
from . import incoming, obstacles, protection, switch
from .linking import access_note, check_active, volume_named


async def migrate(
    home_source: str,
    name: str,
    origin: str | None,
    to: str,
    bytes_per_s: int,
    overrides: obstacles.Overrides,
) -> str:
    """Return the outcome. ``origin``: a SOURCE to use in place of the referral's addresses."""
    async with open_site(home_source) as home, open_site(to) as target:
        await home.check_usable()
        await target.check_usable()
        await switch.wait_for_earlier(home, name)
        old = await switch.location_of(home, name)
        migration = _Migration(home, name, target, overrides)
        if old.contact.cluster == target.cluster:
            return "\n".join(await migration.finish_earlier(old))
        opening = _open_cluster(home, old.contact) if origin is None else open_site(origin)
        async with opening as source:
            if source.cluster != old.contact.cluster:
                message = f"volume {name} is in {old.contact.name}, not in {source.name}"
                raise Failure(Exit.USAGE, f"{message}: correct --from")
            return "\n".join(await migration.run(VolumeView(source, old.root), old, bytes_per_s))


@asynccontextmanager
async def _open_cluster(home: MirrorSite, contact: Contact) -> AsyncIterator[MirrorSite]:
    if contact.cluster == home.cluster:
        yield home
    else:
        async with open_site(await trio.to_thread.run_sync(member_target, contact)) as site:
            yield site


class _Migration:
    def __init__(
        self, home: MirrorSite, name: str, target: MirrorSite, overrides: obstacles.Overrides
    ) -> None:
        self._home = home
        self._name = name
        self._target = target
        self._overrides = overrides

    async def run(self, source: VolumeView, old: Location, bytes_per_s: int) -> list[str]:
        home = self._home
        name = self._name
        target = self._target
        states, contact = await incoming.states_of(target, name), await contact_at(target)
        await source.site.check_usable()
        await switch.wait_thawed(source)
        if earlier := states.volumes.get(incoming.copy_name(name)):
            await switch.wait_thawed(VolumeView(target, earlier.root))
        await self._check(source, await states.refresh())
        await obstacles.check_replicas(source.site, await incoming.current(source), target)
        if target.cluster != home.cluster and (limit := reach_limit(contact)):
            echo(limit)
        lost = await protection.of_source(source.site, await incoming.current(source))
        for line in (*await self._check_exposure(source), *lost.notes):
            echo(line)
        async with states.locked():
            state = await self._check(source, states)  # another command may have had the lock
            copy_name = incoming.copy_name(name)
            volume = states.volumes.get(copy_name) or await states.create_volume(copy_name)
            copy = incoming.IncomingCopy(source, states, volume, state)
            await switch.check_links(home, copy)
            await self._catch_up(copy, bytes_per_s)
            await self._check(source, await states.refresh())  # a refusal now costs no pause
            await self._check_exposure(source)
            coordinator = await switch.new_coordinator(home)
            contact = await contact_at(target)  # the copy may have taken days
            attempt = switch.Switch(home, coordinator, name, copy, self._overrides)
            pause_s = await attempt.run(old, Location(contact, name, volume.root))
            lines = [
                f"volume {name} has moved to {target.name}: changes paused for {pause_s:.1f} s"
            ]
            with _after_commit("the clean-up is incomplete: repeat the command"):
                lines += await _release_retained(source, state.own_in_source)
                await incoming.remove_state(states, volume.root, state)
        lost = attempt.lost_protection
        lines += [*lost.notes, *protection.remedy(target, name, lost.marks)]
        return lines if target.cluster == home.cluster else [*lines, access_note(contact)]

    async def _catch_up(self, copy: incoming.IncomingCopy, bytes_per_s: int) -> None:
        """Raise Failure if the last round, which is like the latest one, would take too long."""
        limit_s = self._overrides.max_pause_s
        if (took_s := await copy.catch_up(bytes_per_s, limit_s)) > limit_s:
            limited = " with --bandwidth" if bytes_per_s else ""
            raise obstacles.too_slow(
                f"volume {self._name} has not moved, because the last round{limited} took"
                f" {took_s:.1f} s, and changes may pause only for {limit_s:g} s"
            )

    async def _check_exposure(self, source: VolumeView) -> list[str]:
        """Raise Failure if the target would grant more access than the source. Returns the warnings
        about what --force accepts."""
        ancestors = await obstacles.private_ancestors(source.site, await incoming.current(source))
        if self._home.cluster not in (source.site.cluster, self._target.cluster):
            referral = await volume_named(self._home, self._name)
            ancestors += await obstacles.private_ancestors(self._home, referral)
        if not ancestors:
            return []
        exposure = obstacles.exposure_by_path(ancestors, self._target)
        if not self._overrides.force:
            raise Failure(Exit.FAILURE, f"{exposure}: restrict its top directory, and add --force")
        return [exposure]

    async def _check(self, source: VolumeView, states: States) -> MirrorState:
        """Refuse what the switch would refuse. Returns the state from which the copy continues."""
        await obstacles.check_source(source.site, await incoming.current(source))
        if self._target.cluster != self._home.cluster:
            await obstacles.check_name_is_free(self._target, self._name)
        state = await incoming.admit(source, states, self._name)
        await self._clean_up_arrival(source)
        await obstacles.check_left_behind(source, state.own_in_source, self._overrides)
        return state

    async def finish_earlier(self, location: Location) -> list[str]:
        """For a volume that is in the target already."""
        volume = VolumeView(self._target, location.root)
        check_active(self._target, arrived := await incoming.current(volume))
        own_in_source = await self._clean_up_arrival(volume)
        lines = [f"volume {self._name} is in {self._target.name} already"]
        moves = await switch.moves_of(self._home, self._name)
        for old in [move.source for move in moves if move.target.key == location.key][-1:]:
            with _after_commit(f"{old.contact.name} may retain the old copy"):
                async with _open_cluster(self._home, old.contact) as source:
                    lines += await _release_retained(VolumeView(source, old.root), own_in_source)
        marks = await protection.marks_of(self._target, arrived)
        return lines + protection.remedy(self._target, arrived.name, marks)

    async def _clean_up_arrival(self, volume: VolumeView) -> list[MirrorSnapshotId]:
        """Remove what a killed command has left in the cluster to which it had moved the volume.
        Returns its snapshots in the retained copy."""
        states = await incoming.states_of(volume.site, self._name)
        if (state := await states.read(await incoming.current(volume))) is None:
            return []
        await incoming.remove_state(states, volume.root, state)
        return state.own_in_source


async def _release_retained(old: VolumeView, own: list[MirrorSnapshotId]) -> list[str]:
    """Remove the migration's snapshots from the retained copy, if it exists, and describe it."""
    for volume in (await living_volumes(old.site)).values():
        if volume.root == old.root and volume.state is VolumeState.MOVED:
            await incoming.remove_snapshots(old, own)
            return [
                f"The old copy is retained as volume {volume.name}:"
                f" `tidefs volume remove {shell_word(old.site.name)} {volume.name} --force`"
                " frees its space"
            ]
    return []


@contextmanager
def _after_commit(consequence: str) -> Iterator[None]:
    """The volume has moved, so an error is only a warning."""
    try:
        with failures():
            yield
    except (Failure, TideError) as error:
        echo(f"{consequence} ({failure_of(error).message})")
