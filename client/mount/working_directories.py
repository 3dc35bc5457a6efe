"""Repairs getcwd(3) in the directories that a rollback of the hoard has hidden.

The kernel unhashes the dentry of a name that it no longer finds, and getcwd(2) then fails with
ENOENT (``d_unlinked`` in fs/d_path.c). Only a later lookup of the path hashes the dentry again
(``d_splice_alias`` in fs/dcache.c), and a program that uses relative paths never makes one.
"""

import logging

import trio

from ..client import Client
from ..fuse import helper_process

log = logging.getLogger(__name__)

ATTEMPTS = 3
RETRY_S = 1
"""The kernel may still have the negative entry of a name: invalidations are asynchronous."""


async def repair_working_directories(client: Client | None, point: str) -> None:
    """Look up the hidden directories after each reconnection, until cancelled."""
    if client is None or client.disconnection is None:
        return
    while True:
        paths = await client.disconnection.hoard.wait_shown_again()
        for _ in range(ATTEMPTS):
            try:
                await trio.to_thread.run_sync(
                    helper_process.look_up, point, paths, abandon_on_cancel=True
                )
                break
            except OSError as error:  # or another client has removed a directory
                log.debug("a directory that was hidden offline is not found: %s", error)
                await trio.sleep(RETRY_S)
