"""Creates checkpoints in the background, and truncates the log that they replace.

The cost of a full copy is proportional to the size of the state. So the next full copy is made only
when the log has reached a fraction of that size; until then the changes are appended to the last
checkpoint. Inline data that has enlarged the state does not count: the log stores it only once, so
a copy would free nothing.

After a mass deletion, new copies replace the large ones, and the working copy is compacted.

A new copy also replaces a damaged checkpoint or log segment at once: until then only the working
copy has the state, and a crash would lose it.
"""

import logging
from collections.abc import Callable

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import CHECKPOINT_REPLAY_MS, MIB, SPACE_CHECK_MS
from ...fs.log import WarningLimiter
from ...fs.ports.clock import Clock
from ..storage.recovery import Recovered
from .driver import Driver

RETRY_MS = 10_000
COPY_BYTES_FOR_LOG = 2
"""A new full copy is due when the log since the last one exceeds the state's size divided by
this."""
RETAINED_COPIES_MAX = 3
"""The older checkpoint and the log after it take about twice the state's size. Beyond this
multiple, the state has shrunk."""
WASTE_MIN_BYTES = 32 * MIB
"""Less unused space is not worth a copy."""
SHRINKING_MS = 5_000
"""Space is freed once the state has not shrunk for this long. An earlier copy would include data
that is about to be deleted, just when the disk usage is highest."""
RECEIVER_INTERVALS_MAX = 10
"""The most checkpoint intervals for which the log is retained for the receiver of a snapshot."""
SAMPLE_PARTS = 10
"""The replay time is estimated once this fraction of its limit has been measured."""

log = logging.getLogger(__name__)


class Checkpointer:
    """Creates a checkpoint whenever the log since the last one is long enough."""

    def __init__(
        self,
        recovered: Recovered,
        driver: Driver,
        clock: Clock,
        every_entries: int,
        server: int,
        others_need_from: Callable[[], int | None],
    ) -> None:
        """``server``: this member. Its position among the voters staggers its checkpoints.

        ``others_need_from`` returns the first record that other members need, whatever the
        retained checkpoints cover, or None.
        """
        self._checkpoints = recovered.checkpoints
        self._stores = recovered.stores
        self._driver = driver
        self._clock = clock
        self._every_entries = every_entries
        self._server = server
        self._others_need_from = others_need_from
        self.checkpoint_index = recovered.checkpoint_index
        """The last entry that the newest checkpoint covers."""
        self._copy_index = recovered.checkpoint_index
        """The last entry that its full copy covers, without the appended changes."""
        self.checkpoint_ns = 0
        """The wall time of its creation or installation; 0 if that was before the process
        started."""
        self.problem = ""
        """Why a checkpoint that is due could not be created."""
        self.is_low_on_space = False
        """Whether the disk lacks space for the usual number of checkpoints."""
        self._installed_count = 0
        self._intact_index = 0
        """The index of a full copy that is known to be intact, or 0."""
        self._needed_from = 0
        """The first record that the retained checkpoints require, as last passed to the log."""
        self._largest_bytes = 0
        """The largest size of the state at an increment of the last full copy."""
        self._measured_ns = self._measured_bytes = 0
        """The last measurement of ``_free_unused_space``."""
        self._once = WarningLimiter(log)
        self._plan()

    def _plan(self) -> None:
        """Schedule the next checkpoint. Members are staggered, so that their disks are not all busy
        at the same time."""
        voters = sorted(self._driver.core.configuration.voters)
        position = voters.index(self._server) if self._server in voters else 0
        every = self._every_entries
        offset = position * self._every_entries // max(1, len(voters))
        self._due_index = offset + ((self.checkpoint_index - offset) // every + 1) * every
        replay_ns = CHECKPOINT_REPLAY_MS * 10**6
        self._replay_max_ns = replay_ns + position * replay_ns // max(1, len(voters))
        self._planned_count = self._driver.applied_count
        self._planned_ns = self._driver.applied_ns

    def _is_due(self) -> bool:
        index = self._driver.state.totals.applied_index
        return index >= self._due_index or self._is_replay_long(index - self.checkpoint_index)

    def _is_replay_long(self, entries: int) -> bool:
        """Whether a restart after a power loss would take too long to replay ``entries`` entries.
        An earlier process may have applied some of them, so the time is extrapolated."""
        measured_ns = self._driver.applied_ns - self._planned_ns
        measured_count = self._driver.applied_count - self._planned_count
        return (
            measured_ns * SAMPLE_PARTS >= self._replay_max_ns
            and measured_ns * entries >= self._replay_max_ns * measured_count
        )

    def _has_work(self) -> bool:
        return self._is_due() or self._driver.installed_count > self._installed_count

    def _note_installed(self) -> None:
        """Record a checkpoint that was installed from the leader as the newest one."""
        if self._driver.installed_count > self._installed_count:
            self._installed_count = self._driver.installed_count
            self._copy_index = self._driver.state.totals.applied_index
            self._intact_index = self._copy_index
            self._largest_bytes = 0
            self._note_newest(self._copy_index)

    def _note_newest(self, index: int) -> None:
        if index > self.checkpoint_index:
            self.checkpoint_index = index
            self.checkpoint_ns = self._clock.wall_ns()
            self._plan()

    async def run(self) -> None:
        """Run until cancelled. Raises ``WorkingCopyLostError``."""
        self._plan()
        while True:
            if not self._checkpoints.is_in_doubt:
                with trio.move_on_after(SPACE_CHECK_MS / 1000):
                    await self._driver.until(self._has_work)
            self._note_installed()
            try:
                await self.repair()
                must_shorten_log = self._is_nearly_full() and await self._make_space()
                if must_shorten_log or (self._is_due() and not await self._add_changes()):
                    await self.make_checkpoint()
                await self._free_unused_space()
            except TideError as error:
                if error.code is Code.CORRUPT:
                    raise
                self.problem = error.detail or str(error)
                self._once.warn("checkpoint", "no checkpoint could be made: %s", error)
                await trio.sleep(RETRY_MS / 1000)
            else:
                self.problem = ""
                self._once.recovered("checkpoint", "checkpoints can be made again")

    async def repair(self) -> None:
        """Ensure that an intact checkpoint and the log can rebuild the state."""
        oplog = self._driver.oplog
        if self._checkpoints.is_in_doubt:
            self._intact_index = await self._checkpoints.intact_index()
            await oplog.check_from(self._intact_index + 1)
            self._note_installed()
        needed_index = max(oplog.first_index, oplog.damaged_before) - 1
        if self._intact_index < needed_index <= self._driver.state.totals.applied_index:
            log.warning("a checkpoint is created, because the last one or the log is damaged")
            await self.make_checkpoint()
        if oplog.first_index < oplog.damaged_before <= self._intact_index + 1:
            self._driver.drop_log_before(oplog.damaged_before)

    def _is_nearly_full(self) -> bool:
        """The condition that ``SpaceGuard.nearly_full`` describes."""
        space = self._checkpoints.space()
        return space.spare_bytes < space.reserve_bytes

    async def _make_space(self) -> bool:
        """Drop the older checkpoint and the log that it needs, before changes are refused for lack
        of space. Return whether changes are refused nevertheless and a new checkpoint should
        replace the rest of the log."""
        self.is_low_on_space = True
        needed_from = await self._checkpoints.drop_spare() + 1
        if needed_from > self._needed_from:
            self._shorten_log(needed_from)
            return False
        return self._checkpoints.space().spare_bytes < 0 and bool(
            self._driver.oplog.bytes_after(self._copy_index)
        )

    async def _free_unused_space(self) -> None:
        """Free the space of a state that has shrunk."""
        store = self._driver.store
        now_ns = self._clock.monotonic_ns()
        if now_ns < self._measured_ns + SHRINKING_MS * 10**6:
            return
        before_bytes = self._measured_bytes
        self._measured_ns = now_ns
        self._measured_bytes = 0
        if max(self._retained_bytes(), store.unused_bytes()) <= WASTE_MIN_BYTES:
            return
        copy_bytes = self._measured_bytes = store.copy_bytes()
        if not 0 < before_bytes <= copy_bytes:
            return
        # The checkpoints come first: they are larger, and the compaction needs space.
        if self._retained_bytes() > RETAINED_COPIES_MAX * copy_bytes + WASTE_MIN_BYTES:
            await self.make_checkpoint()
        elif store.unused_bytes() > max(copy_bytes, WASTE_MIN_BYTES):
            space = self._checkpoints.space()
            if space.free_bytes >= copy_bytes + space.reserve_bytes // 2:
                await self._stores.compact(store)

    def _retained_bytes(self) -> int:
        """The size of the oldest checkpoint, and of the log after it."""
        retained = self._checkpoints.retained
        index, length = (retained[-1].index, retained[-1].length) if retained else (0, 0)
        return length + self._driver.oplog.bytes_after(index)

    def _is_log_long(self, copy_bytes: int) -> bool:
        """Whether a full copy is due. A shrinking state does not bring it forward: see
        SHRINKING_MS."""
        retained = self._checkpoints.retained
        self._largest_bytes = max(self._largest_bytes, copy_bytes)
        grown_bytes = max(0, self._largest_bytes - (retained[0].length if retained else 0))
        inline_bytes = min(self._driver.store.changed.large_bytes, grown_bytes)
        log_bytes = self._driver.oplog.bytes_after(self._copy_index) - inline_bytes
        return log_bytes * COPY_BYTES_FOR_LOG > self._largest_bytes

    async def _add_changes(self) -> bool:
        """Append the changes to the newest checkpoint. Return False if a full copy is needed
        instead."""
        store = self._driver.store
        space = self._checkpoints.space()
        copy_bytes = store.copy_bytes()
        if self._is_log_long(copy_bytes) or space.spare_bytes < copy_bytes + space.reserve_bytes:
            return False
        store.commit()
        totals = self._driver.state.totals
        index = totals.applied_index
        term = totals.applied_term
        if not await self._checkpoints.add_changes(store, index, term, self._driver.oplog):
            return False
        self._note_newest(index)
        log.info("the checkpoint at %d has all changes up to %d", self._copy_index, index)
        return True

    async def make_checkpoint(self) -> None:
        """Create a checkpoint of the current state. On return it is durable, and the log is
        truncated.

        Raises NO_SPACE, before writing anything, if the checkpoint does not fit: a copy that failed
        halfway would have filled the disk for all its users.
        """
        await self._find_space()
        totals = self._driver.state.totals
        store = self._driver.store
        store.commit()
        index = totals.applied_index
        term = totals.applied_term
        needed_index = await self._checkpoints.make(store, index, term)
        self._copy_index = self._intact_index = index
        self._largest_bytes = 0
        self._note_newest(index)
        needed_from = self._shorten_log(needed_index + 1)
        log.info("checkpoint at %d; the log is kept from %d on", index, needed_from)

    async def _find_space(self) -> None:
        """Ensure space for a new checkpoint, if necessary by dropping the older one."""
        needed_bytes = self._driver.store.copy_bytes()
        space = self._checkpoints.space()
        # The log grows during the copy, so the reserve should remain free afterwards.
        self.is_low_on_space = space.spare_bytes < needed_bytes + space.reserve_bytes
        if not self.is_low_on_space:
            return
        self._shorten_log(await self._checkpoints.drop_spare() + 1)
        space = self._checkpoints.space()
        # Half of the reserve remains for deletions: see ``free_space.py``.
        missing_bytes = needed_bytes + space.reserve_bytes // 2 - space.free_bytes
        if missing_bytes > 0:
            raise TideError(
                Code.NO_SPACE,
                f"a checkpoint takes {-(-needed_bytes // MIB)} MiB, and the disk with the metadata"
                f" has {space.free_bytes // MIB} MiB left: free {-(-missing_bytes // MIB)} MiB on"
                " it, or move the data directory to a larger disk",
            )

    def _shorten_log(self, needed_from: int) -> int:
        """Drop the unneeded prefix of the log. Return the first retained record."""
        self._needed_from = needed_from
        if (others_need_from := self._others_need_from()) is not None:
            entries_max = RECEIVER_INTERVALS_MAX * self._every_entries
            oldest = self._driver.state.totals.applied_index - entries_max
            needed_from = min(needed_from, max(others_need_from, oldest))
        self._driver.drop_log_before(needed_from)
        return needed_from
