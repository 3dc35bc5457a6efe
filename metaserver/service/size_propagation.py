"""Reports the changed sizes of directories to their parents, on the leader."""

import logging

import trio

from ...fs.errors import Code, TideError
from ...fs.log import WarningLimiter
from ..replication.driver import Driver
from ..state.entries import PropagateSizes

POLL_S = 1
PROPAGATIONS_PER_ROUND = 8
"""Under load the sizes never settle, so each round is bounded."""

log = logging.getLogger(__name__)


async def propagate_sizes(driver: Driver) -> None:
    """Run until cancelled. One entry is proposed at a time, so clients are served in between."""
    once = WarningLimiter(log)
    sizes = driver.state.tables.sizes
    while True:
        try:
            for _ in range(PROPAGATIONS_PER_ROUND):
                if not sizes.is_settled:
                    await driver.perform(PropagateSizes())
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            once.warn(error.code.name, "background work on metadata waits: %s", error)
        await trio.sleep(POLL_S)
