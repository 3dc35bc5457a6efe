"""Applies the leader's own changes to inodes that clients may have cached."""

from typing import Any

from ...fs.messages.meta import Change
from ..replication.driver import Driver
from ..sessions.coherence import Coherence
from ..sessions.counted_marks import NO_SESSION


async def perform_own(driver: Driver, coherence: Coherence, change: Change[Any]) -> None:
    """Recall the leases that a change affects, then apply it. Raises TideError if it is refused."""
    with coherence.changing(NO_SESSION, change) as pending:
        await coherence.wait_free(pending)
        driver.state.precheck(change)  # members of earlier releases may not know the entry
        coherence.proposed(pending)  # no other task runs between this and ``perform``
        await driver.perform(change)
