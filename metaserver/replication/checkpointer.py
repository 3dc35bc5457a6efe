"""Makes checkpoints while the server serves, and drops the log that they replace.

A copy of the whole state costs in proportion to all that is stored. So the next one is made when
the log has become as long as a part of it, and until then the changes are added to the last one.
"""

import logging
from collections.abc import Callable

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import MIB, SPACE_LOOK_MS
from ...fs.log import Once
from ...fs.ports.clock import Clock
from ..storage.recovery import Recovered
from .driver import Driver

RETRY_MS = 10_000
COPY_BYTES_FOR_LOG = 2
"""The state is copied again when the log behind its copy has a byte for so many of the state."""
HELD_MAX = 10
"""For a member that is being sent a snapshot the log is kept for at most so many checkpoints."""

log = logging.getLogger(__name__)


class Checkpointer:
    """Makes a checkpoint whenever the log since the last one is long enough."""

    def __init__(
        self,
        recovered: Recovered,
        driver: Driver,
        clock: Clock,
        every_entries: int,
        server: int = 0,
        held_from: Callable[[], int | None] = lambda: None,
    ) -> None:
        """``server``: this member, whose turn depends on its place among the others.

        ``held_from``: from which record on other members need the log, beyond the checkpoints that
        are kept; None: they do not.
        """
        self._checkpoints = recovered.checkpoints
        self._driver = driver
        self._clock = clock
        self._every_entries = every_entries
        self._server = server
        self._held_from = held_from
        self.checkpoint_index = recovered.checkpoint_index
        """Up to this entry the newest one has everything."""
        self._copy_index = recovered.checkpoint_index
        """The same without the changes that were added to it."""
        self.checkpoint_ns = 0
        """When it was made or installed, wall clock; 0: before this start."""
        self.problem = ""
        """Why there is no newer checkpoint, though one is due."""
        self.is_cramped = False
        """Whether the disk has no room for as many checkpoints as are wanted."""
        self._installed_count = 0
        self._needed_from = 0
        """The first record that is in no checkpoint that is kept, as the log knows."""
        self._once = Once(log)
        self._plan()

    def _plan(self) -> None:
        """The members of a group take turns: else all their disks would be busy at the same
        time."""
        voters = sorted(self._driver.core.configuration.voters)
        place = voters.index(self._server) if self._server in voters else 0
        every, turn = self._every_entries, place * self._every_entries // max(1, len(voters))
        self._due_index = turn + ((self.checkpoint_index - turn) // every + 1) * every

    def _is_due(self) -> bool:
        return self._driver.state.totals.applied_index >= self._due_index

    def _has_work(self) -> bool:
        return self._is_due() or self._driver.installed_count > self._installed_count

    def _note_installed(self) -> None:
        """A checkpoint that the leader has sent is the newest one of this member."""
        if self._driver.installed_count > self._installed_count:
            self._installed_count = self._driver.installed_count
            self._copy_index = self._driver.state.totals.applied_index
            self._note_newest(self._copy_index)

    def _note_newest(self, index: int) -> None:
        if index > self.checkpoint_index:
            self.checkpoint_index = index
            self.checkpoint_ns = self._clock.wall_ns()
            self._plan()

    async def run(self) -> None:
        """For ever. CORRUPT: the working copy has lost something, and this process must end."""
        self._plan()
        while True:
            with trio.move_on_after(SPACE_LOOK_MS / 1000):
                await self._driver.until(self._has_work)
            self._note_installed()
            try:
                must_shorten_log = self._is_nearly_full() and await self._make_space()
                if must_shorten_log or (self._is_due() and not await self._add_changes()):
                    await self.make_checkpoint()
            except TideError as error:
                if error.code is Code.CORRUPT:
                    raise
                self.problem = error.detail or str(error)
                self._once.warn("checkpoint", "no checkpoint could be made: %s", error)
                await trio.sleep(RETRY_MS / 1000)
            else:
                self.problem = ""
                self._once.well("checkpoint", "checkpoints can be made again")

    def _is_nearly_full(self) -> bool:
        """As ``SpaceGuard.nearly_full`` says to people."""
        space = self._checkpoints.space()
        return space.spare_bytes < space.reserve_bytes

    async def _make_space(self) -> bool:
        """Drop the older checkpoint, and the log behind it, before changes are refused. When they
        are refused all the same, a new checkpoint can replace the rest of the log: whether one is
        to be made."""
        self.is_cramped = True
        needed_from = await self._checkpoints.drop_spare() + 1
        if needed_from > self._needed_from:
            self._shorten_log(needed_from)
            return False
        return self._checkpoints.space().spare_bytes < 0 and bool(
            self._driver.oplog.bytes_behind(self._copy_index)
        )

    async def _add_changes(self) -> bool:
        """Add them to the newest checkpoint. False: a new one is to be made."""
        store, space = self._driver.store, self._checkpoints.space()
        copy_bytes = store.copy_bytes()
        is_log_long = (
            self._driver.oplog.bytes_behind(self._copy_index) * COPY_BYTES_FOR_LOG > copy_bytes
        )
        if is_log_long or space.spare_bytes < copy_bytes + space.reserve_bytes:
            return False
        store.commit()
        totals = self._driver.state.totals
        index, term = totals.applied_index, totals.applied_term
        if not await self._checkpoints.add_changes(store, index, term):
            return False
        self._note_newest(index)
        log.info("the checkpoint at %d has all changes up to %d", self._copy_index, index)
        return True

    async def make_checkpoint(self) -> None:
        """Make one of now. When this returns it is on stable storage, and the log is cut off behind
        it.

        NO_SPACE: the disk has no room for it, and nothing was written. A copy that fails half way
        would have filled the disk for everybody meanwhile.
        """
        await self._find_space()
        totals, store = self._driver.state.totals, self._driver.store
        store.commit()
        index, term = totals.applied_index, totals.applied_term
        needed_index = await self._checkpoints.make(store, index, term)
        self._copy_index = index
        self._note_newest(index)
        needed_from = self._shorten_log(needed_index + 1)
        log.info("checkpoint at %d; the log is kept from %d on", index, needed_from)

    async def _find_space(self) -> None:
        """Beside the state and its checkpoints, or in the place of the older one."""
        needed_bytes = self._driver.store.copy_bytes()
        space = self._checkpoints.space()
        # The log grows while the copy is made: so there should be some room left behind it.
        self.is_cramped = space.spare_bytes < needed_bytes + space.reserve_bytes
        if not self.is_cramped:
            return
        self._shorten_log(await self._checkpoints.drop_spare() + 1)
        space = self._checkpoints.space()
        # What gives room back may use the first half of the reserve: see ``free_space.py``.
        missing_bytes = needed_bytes + space.reserve_bytes // 2 - space.free_bytes
        if missing_bytes > 0:
            raise TideError(
                Code.NO_SPACE,
                f"one takes {-(-needed_bytes // MIB)} MiB, and the disk with the metadata has"
                f" {space.free_bytes // MIB} MiB left: free {-(-missing_bytes // MIB)} MiB on it,"
                " or move the folder to a larger one",
            )

    def _shorten_log(self, needed_from: int) -> int:
        """Drop what nobody needs; the first record that is kept."""
        self._needed_from = needed_from
        if (held_from := self._held_from()) is not None:
            oldest = self._driver.state.totals.applied_index - HELD_MAX * self._every_entries
            needed_from = min(needed_from, max(held_from, oldest))
        self._driver.drop_log_before(needed_from)
        return needed_from
