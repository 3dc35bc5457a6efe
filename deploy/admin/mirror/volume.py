"""The round of one volume, and the return to its last complete round.

1. ``prepare``: record the names of the round's snapshots, so that a later round can remove them.
   Become the keeper of the standby. If other clients could write to it, retain what they wrote.
2. ``take_snapshot``: snapshot the source.
3. ``copy``: make the standby equal to that snapshot.
4. Record the round, and create the target's snapshot with the round's name. That is the commit.
5. ``clean_up``: remove the mirror's snapshots that are no longer needed.

A failure needs no clean-up: the next round starts from whatever step was reached.
"""

from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import MIRROR_ROUND_XATTR, MIRROR_XATTR
from ....fs.errors import Code, TideError
from ....fs.messages.meta import CheckHistory, Position, SetXattr
from ....fs.messages.snapshots import Snapshot
from ....fs.messages.volumes import Role, Volume
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ..leader.paths import attributes_of
from ..recovery.file_backup import remove_xattr, timestamp
from ..recovery.volume_settings import ClusterSettings
from ..restores.sharing import can_share
from . import snapshots, takeover
from .admission import continues
from .contents import CopyMeter
from .gates import gates_above
from .intent import KEEP
from .sites import MirrorSite, VolumeView
from .snapshots import existing, find
from .state import MirrorSnapshotId, MirrorState, Round, States
from .update import Common, update
from .walk import printable

LATE_AFTER_INTERVALS = 3
ASSUMED_INTERVAL_MS = 86_400_000


class MirrorOptions(NamedTuple):
    """0: no interval, or no limit."""

    every_ms: int = 0
    keep: int = KEEP
    bytes_per_s: int = 0
    reports_lag: bool = True
    """Whether the volume gets the marks that the health checks read."""


class PlannedRound(NamedTuple):
    """A round whose snapshot of the source exists."""

    source: VolumeView
    snapshot: Snapshot
    round: Round


class VolumeMirror:
    """A volume of the target, with its state. Changes need the lock of ``states``."""

    def __init__(
        self, states: States, volume: Volume, state: MirrorState, options: MirrorOptions
    ) -> None:
        self.volume = volume
        self.state = state
        self.live = VolumeView(states.site, volume.root)
        self.meter = CopyMeter(volume.name, options.bytes_per_s)
        self._states = states
        self._options = options
        self._call = states.site.call

    async def save(self) -> None:
        await self._states.write(self.volume, self.state)

    @property
    def data_ns(self) -> int:
        """The time from which the lag counts."""
        return self.state.last.source.made_ns if self.state.last else self.state.began_ns

    async def claim(self) -> None:
        """Make the volume a standby that only this session changes."""
        if self.volume.root not in self._states.kept:
            if self.volume.role is not Role.STANDBY:
                self.state.is_exclusive = False
                self.state.has_old_quotas = True
                await self.save()
            await self._states.keep(self.volume)

    # --- a round

    async def prepare(self, source: VolumeView) -> MirrorSnapshotId:
        """Step 1. Returns the name of the round."""
        state = self.state
        name = self._new_name()
        await self._resume(source)
        state.own_in_source.append(planned := MirrorSnapshotId(name))
        state.own_in_target.append(MirrorSnapshotId(name))
        await self.save()
        await self.claim()
        await self._mark()
        await self._retain_foreign_data()
        return planned

    async def take_snapshot(
        self, site: MirrorSite, volume: Volume, settings: ClusterSettings, planned: MirrorSnapshotId
    ) -> PlannedRound:
        """Step 2. A caller with several volumes does this for all before it copies one."""
        source = VolumeView(site, volume.root)
        snapshot = await snapshots.create(source, planned)
        self.state.origin.position = (await site.call(CheckHistory(Position()))).now
        taken = Round(
            planned,
            MirrorSnapshotId(planned.name),
            await settings.describe(volume, snapshot),
            self.live.site.history,
            gates=sorted({*(await gates_above(site, volume)).values()}),
            is_source_retired=volume.role is Role.RETIRED,
        )
        return PlannedRound(source, snapshot, taken)

    async def copy(self, planned: PlannedRound) -> None:
        """Steps 3 and 4."""
        state = self.state
        (source, snapshot, taken) = planned
        is_changed = state.copying is not None or state.has_old_quotas or not state.has_own_round
        state.copying = taken.source
        await self.save()
        await self._remove_unneeded(source, taken.target)
        await self._clear_settings()
        wanted, common = source.at(snapshot), await self._trusted_common(source)
        for path in await takeover.end_redirected_accesses(wanted, self.live, common):
            is_changed = True
            self._say(
                f"the source may have another directory at {printable(path)}, so the accesses that"
                " are limited to it reach nothing: see `tidefs access list`, and add them again"
            )
        before = await self._working_snapshot() if is_changed else None
        await update(wanted, self.live, before, common, self.meter)
        state.committing = taken
        await self.save()
        await snapshots.create(self.live, replace(taken.target))
        if not await self.settle():
            raise Failure(Exit.FAILURE, "the round's snapshot was removed: repeat the command")
        await self.save()
        await self._mark()

    async def clean_up(self, planned: PlannedRound) -> None:
        """Step 5."""
        await self._remove_unneeded(planned.source)

    async def settle(self) -> bool:
        """Count the committing round as complete if its snapshot exists. Only reads."""
        state = self.state
        committing = state.committing
        state.committing = None
        if committing is None or not (found := await existing(self.live, [committing.target])):
            return False
        for snapshot in (committing.target, *state.own_in_target):
            if snapshot.name == committing.target.name:
                snapshot.made_ns = found[0].made_ns
        is_of_0_5 = not state.is_exclusive and self._options.reports_lag
        state.is_last_trusted = True
        if is_of_0_5 and (checked := await find(self.live, state.examined)):
            # Release 0.5 has compared this snapshot with the source, but others could still write.
            state.is_last_trusted = not await snapshots.differ(checked, self.live.at(found[0]))
        state.last = committing
        state.examined = committing.target
        state.copying = None
        state.rounds.append(committing.target)
        return True

    async def common(self, source: VolumeView) -> Common | None:
        """The snapshots of the last complete round, if both exist."""
        if (last := self.state.last) is None:
            return None
        ours, theirs = await find(source, last.source), await find(self.live, last.target)
        return Common(ours, theirs) if ours and theirs else None

    # --- a promotion

    async def roll_back(self, snapshot: Snapshot | None) -> None:
        """Make the volume equal to one of its snapshots, if there is one."""
        await self.claim()
        await self._retain_foreign_data()
        await self._clear_settings()
        if snapshot is None:
            return
        last = self.live.at(snapshot)
        try:
            before = await self._working_snapshot()
        except TideError as error:
            # A snapshot first applies the pending truncations, which needs space. Without one, each
            # file gets the chunks of ``last``, which no earlier grant can write.
            is_shared = can_share(last.inode(last.root))
            if error.code is not Code.NO_SPACE or not is_shared:
                raise
            self._say("the target is too full for a snapshot: returning all files to the round")
            await update(last, self.live, None, None, self.meter)
        else:
            await update(last, self.live, before, Common(last, last), self.meter)

    async def remove_working_snapshots(self) -> None:
        """Remove the mirror's snapshots in the target that are no complete rounds."""
        await snapshots.remove_unneeded(self.live, self.state.own_in_target, [*self.state.rounds])

    async def remove_marks(self) -> None:
        """End the health checks of the volume."""
        for name in (MIRROR_ROUND_XATTR, MIRROR_XATTR):
            await remove_xattr(self.live.site, self.volume.root, name)

    # --- the parts

    def _new_name(self) -> str:
        """The random part distinguishes the mirrors of one source."""
        return f"mirror-{timestamp()}-{self.live.site.tree.randomness.bytes(3).hex()}"

    def _say(self, text: str) -> None:
        echo(f"volume {self.volume.name}: {text}")

    async def _resume(self, source: VolumeView) -> None:
        state = self.state
        state.is_source_removed = False
        if await self.settle():
            await self.save()
        if not await continues(state.origin, source.site):
            state.origin.history, state.origin.position = source.site.history, Position()
            state.is_last_trusted = False
            if state.last is not None:
                self._retain(state.last.target, "the source was restored")
        await self._remove_unneeded(source)

    async def _trusted_common(self, source: VolumeView) -> Common | None:
        if (last := self.state.last) is None:
            return None
        if not self.state.is_last_trusted or last.target_history != self.live.site.history:
            self._say("a cluster was restored, or a verification has failed: comparing all files")
            return None
        if (common := await self.common(source)) is None:
            self._say(f"the common snapshot {last.source.name} was removed: comparing all files")
        return common

    async def _working_snapshot(self) -> VolumeView:
        """Snapshot the volume as it is. That also makes the chunkservers refuse the writes that
        earlier sessions were granted, such as those of a stopped round."""
        planned = MirrorSnapshotId(f"before-{self._new_name()}")
        self.state.own_in_target.append(planned)
        await self.save()
        return self.live.at(await snapshots.create(self.live, planned))

    async def _retain_foreign_data(self) -> None:
        """Look, once, at a volume that other clients could change until its claim."""
        state = self.state
        if state.is_exclusive:
            return
        now = await self._working_snapshot()
        taken = state.own_in_target[-1]
        earlier = await find(self.live, state.examined)
        if earlier is None:
            is_foreign = bool((await attributes_of(now.site, now.inode(now.root))).size)
        else:
            is_foreign = await snapshots.differ(earlier, now)
        if is_foreign:
            self._retain(taken, "the target may have data that the source lacks")
            state.copying = state.copying or taken  # the volume differs from its last round
        state.examined = taken
        state.is_exclusive = True
        await self.save()

    def _retain(self, snapshot: MirrorSnapshotId, reason: str) -> None:
        state = self.state
        state.own_in_target = [
            other for other in state.own_in_target if other.name != snapshot.name
        ]
        state.retained.append(snapshot)
        self._say(f"{reason}. The target's snapshot {snapshot.name} stays until you remove it")

    async def _clear_settings(self) -> None:
        """Not before ``_retain_foreign_data`` of all volumes: a detached one changes its parent."""
        site = self.live.site
        if self.state.has_old_quotas:
            if active := await takeover.active_volumes_in(site, self.volume):
                self.state.detached += [
                    detached for detached in active if detached not in self.state.detached
                ]
                await self.save()
            await takeover.detach(site, self.volume, self.state.detached)
            await takeover.end_schedules(site, self.volume)
            await takeover.lift_quotas(site, self.volume)
            self.state.has_old_quotas = False

    async def _mark(self) -> None:
        if not self._options.reports_lag:
            return
        root = self.volume.root
        last = self.state.last
        limit_ms = LATE_AFTER_INTERVALS * (self._options.every_ms or ASSUMED_INTERVAL_MS)
        await self._call(
            SetXattr(root, MIRROR_XATTR, b"%d %d" % (self.data_ns, limit_ms * 10**6), 0)
        )
        if last is not None and self.state.has_own_round:
            await self._call(SetXattr(root, MIRROR_ROUND_XATTR, last.target.name.encode(), 0))

    async def _remove_unneeded(self, source: VolumeView, *planned: MirrorSnapshotId) -> None:
        state = self.state
        del state.rounds[: -self._options.keep]
        needed = [*state.rounds, state.examined, *planned]
        await snapshots.remove_unneeded(self.live, state.own_in_target, needed)
        needed = [state.last.source if state.last else None, state.copying]
        await snapshots.remove_unneeded(source, state.own_in_source, needed)
