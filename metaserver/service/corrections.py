"""Performs RepairState: the leader logs corrections of the state."""

import logging
from collections.abc import Sequence
from typing import Any

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.meta import Change
from ..replication.driver import Driver
from ..sessions.coherence import Coherence
from .own_changes import perform_own

PROPOSED_AT_ONCE = 64
"""The number of corrections proposed at once, limited so that other requests are still served."""

log = logging.getLogger(__name__)


class Corrections:
    """Applies corrections under one leader."""

    def __init__(self, driver: Driver, coherence: Coherence) -> None:
        self._driver = driver
        self._coherence = coherence

    async def apply(self, changes: Sequence[Change[Any]]) -> int:
        """Apply the corrections, and return how many succeeded. Records that have changed since the
        check are skipped. Raises NOT_SUPPORTED while a metaserver runs an earlier release."""
        applied, refused = 0, []
        for start in range(0, len(changes), PROPOSED_AT_ONCE):
            outcomes: list[TideError | None] = []
            async with trio.open_nursery() as nursery:
                for change in changes[start : start + PROPOSED_AT_ONCE]:
                    nursery.start_soon(self._apply_one, change, outcomes)
            applied += outcomes.count(None)
            refused += [error for error in outcomes if error is not None]
        for error in refused:
            if error.code in (Code.NOT_SUPPORTED, Code.NOT_LEADER, Code.NO_SPACE):
                raise error
            log.info("a correction of the state was not made: %s", error)
        log.warning("%d corrections of the state were made", applied)
        return applied

    async def _apply_one(self, change: Change[Any], outcomes: list[TideError | None]) -> None:
        """Apply one correction, after recalling the leases on what it changes."""
        try:
            await perform_own(self._driver, self._coherence, change)
        except TideError as error:
            outcomes.append(error)
        else:
            outcomes.append(None)
