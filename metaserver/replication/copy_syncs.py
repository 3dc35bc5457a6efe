"""Syncs the working copy in the background.

A confirmed copy spares the next process a rebuild (``storage/trust.py``). And a stacked file system
reports a failed write-back only to a sync: sync_file_range(2) examines the mapping of the file that
it is given, whereas overlayfs passes a sync on to the real file (``ovl_fsync``).
"""

import trio

from ...fs.limits import WORKING_COPY_QUIET_MS, WORKING_COPY_SYNC_MS
from .driver import Driver


async def keep_syncing(driver: Driver) -> None:
    """Sync once the state is quiet, and at longer intervals while it changes: each sync writes
    pages that the next commits would have replaced in memory. Raises ``WorkingCopyLostError``."""
    while True:
        for _ in range(WORKING_COPY_SYNC_MS // WORKING_COPY_QUIET_MS):
            before = driver.applied_count
            await trio.sleep(WORKING_COPY_QUIET_MS / 1000)
            if driver.applied_count == before:
                break
        await driver.store.sync()
