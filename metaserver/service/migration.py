"""Runs the migration to cluster version 3, and the propagation of directory sizes, on the
leader."""

import logging
from collections.abc import Iterator

import trio

from ...fs.errors import Code, TideError
from ...fs.log import WarningLimiter
from ...fs.process.quantities import format_size
from ..replication.driver import Driver
from ..state.earlier.migration import is_migrating
from ..state.entries import Migrate, PropagateSizes
from ..state.machine import State
from ..state.versions import MIGRATION_VERSION

POLL_S = 1
PROPAGATIONS_PER_ROUND = 8
BYTES_PER_RECORD = 200
"""An upper estimate of the disk space for each visited record, in the state and its checkpoints."""

log = logging.getLogger(__name__)


class Migration:
    """Proposes one entry at a time, so the requests of clients are applied in between."""

    def __init__(self, state: State, driver: Driver) -> None:
        self._state = state
        self._driver = driver
        self._once = WarningLimiter(log)

    async def run(self) -> None:
        """Migrate and propagate periodically, until cancelled."""
        while True:
            try:
                await self._migrate()
                await self._propagate()
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                self._once.warn(error.code.name, "background work on metadata waits: %s", error)
            await trio.sleep(POLL_S)

    async def _migrate(self) -> None:
        while is_migrating(self._state.totals) and not self._missing_bytes():
            await self._driver.perform(Migrate())
            if self._state.totals.rules.is_migrated:
                log.info("the migration to cluster version %d is complete", MIGRATION_VERSION)

    async def _propagate(self) -> None:
        """Propagate directory sizes. Under load they never settle, so each round is bounded."""
        for _ in range(PROPAGATIONS_PER_ROUND):
            if self._state.tables.sizes.is_settled:
                return
            await self._driver.perform(PropagateSizes())

    @property
    def _records_left(self) -> int:
        """An estimate of the records still to migrate, assuming one name for each inode."""
        totals = self._state.totals
        return max(1, 2 * totals.inodes - totals.migrated)

    def _missing_bytes(self) -> int:
        if self._driver.space is None:
            return 0
        spare_bytes = self._driver.space.space().spare_bytes
        return max(0, self._records_left * BYTES_PER_RECORD - spare_bytes)

    def notes(self) -> Iterator[str]:
        """The progress, for `tidefs status`."""
        if is_migrating(self._state.totals):
            done = self._state.totals.migrated
            yield (
                f"the metadata is being migrated to cluster version {MIGRATION_VERSION}:"
                f" {100 * done // (done + self._records_left)} % done; files can be used meanwhile"
            )

    def problems(self) -> Iterator[str]:
        """What stops the migration, for `tidefs status`."""
        if is_migrating(self._state.totals) and (missing_bytes := self._missing_bytes()):
            yield (
                "the migration of the metadata is paused, because the disk of the leading"
                f" metaserver is too full: free {format_size(missing_bytes)} on it"
            )
