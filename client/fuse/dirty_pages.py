"""Makes the kernel write back the stores to shared mappings, before the mount stops.

syncfs(2) starts that, in large and concurrent requests, but does not wait for FUSE
(SB_I_NO_DATA_INTEGRITY in Linux). A notification about pages does: it writes each dirty page, and
returns after the reply (``fuse_launder_folio`` in fs/fuse/file.c). It also waits for the pages that
are being written already (``invalidate_inode_pages2_range`` in mm/truncate.c).

Only open files can have dirty pages: the end of a mapping writes them back (``fuse_vma_close``).
"""

import logging
import os
from collections.abc import Iterable

import trio

from ...fs.limits import KERNEL_PAGE_POLL_MS
from . import helper_process
from .loop import BATCH_REQUESTS, Loop
from .notifications import linux_version
from .protocol.negotiation import BACKGROUND_MAX
from .protocol.opcodes import WRITE_CACHE, Opcode
from .protocol.requests import OPCODE
from .served_mode import ServedMode

log = logging.getLogger(__name__)

WRITES_COPIES = linux_version(os.uname().release) < (6, 16)
"""Whether the kernel writes back a copy of a page, and regards the page as written at once (until
commit 0c58a97f919c). A notification does not wait for such a copy."""


async def write_back(modes: Iterable[ServedMode], loop: Loop, point: str | None) -> None:
    """Return when the vfs has all stores so far. ``point``: None if the mount is detached."""
    files = [(served.caches, inode) for served in modes for inode in served.mappings.files]
    if not files:
        return
    async with trio.open_nursery() as nursery:
        if point is not None:
            nursery.start_soon(_hasten, point)
        for caches, inode in files:
            await caches.invalidate_inode_and_wait(inode)
        nursery.cancel_scope.cancel()
    while WRITES_COPIES and not _has_written_copies(loop):  # noqa: ASYNC110 - no event tells
        await trio.sleep(KERNEL_PAGE_POLL_MS / 1000)


async def _hasten(point: str) -> None:
    """Opening the root may wait for the servers, even if no page is dirty."""
    try:
        await trio.to_thread.run_sync(helper_process.sync, point, abandon_on_cancel=True)
    except OSError as error:
        log.debug("the pages of mappings are written one by one: %s", error)


def _has_written_copies(loop: Loop) -> bool:
    """Whether the kernel has no request to read, and withholds none. It withholds the write of a
    page only behind a full background queue (``flush_bg_queue`` in fs/fuse/dev.c), or behind a
    truncation or another such write (``fuse_set_nowrite`` in fs/fuse/dir.c)."""
    if all(loop.answer_one() for _ in range(BATCH_REQUESTS)):
        return False
    unanswered = loop.dispatcher.unanswered()
    return len(unanswered) < BACKGROUND_MAX and not any(
        header[OPCODE] == Opcode.SETATTR
        or (header[OPCODE] == Opcode.WRITE and arguments[3] & WRITE_CACHE)
        for header, arguments in unanswered
    )
