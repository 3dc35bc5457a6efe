"""ReadAll: verifies all replicas at full disk speed, one batch per request."""

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.chunk import ChunksRead, ReadAll
from ..storage.scrub import damaged_blocks
from .stores import Stores

READ_S = 1.0
"""A request starts no further chunk after this time."""


async def read_all(stores: Stores, request: ReadAll) -> ChunksRead:
    """Verify the next batch of replicas: see ``ReadAll``."""
    for disk in stores.disks:
        await disk.store.inventory.complete.wait()
    until = trio.current_time() + READ_S
    after, some = request.after, request.only or stores.handles()
    handles = sorted(handle for handle in some if handle > after)
    damaged: list[tuple[int, int, int]] = []
    unread: list[tuple[int, str]] = []
    count = read_bytes = 0
    for handle in handles:
        entry = stores.entry(handle)
        if entry is not None:
            try:
                async with stores.using(handle) as store:
                    found = await damaged_blocks(store, handle)
            except TideError as error:
                if error.code is not Code.NO_CHUNK:  # NO_CHUNK: deleted meanwhile
                    unread.append((handle, str(error)))
            else:
                damaged += [(handle, entry.version, offset) for offset in found]
                read_bytes += entry.stored_bytes
        count += 1
        after = handle
        if trio.current_time() >= until:
            break
    stored_bytes = sum(disk.store.table.stored_bytes for disk in stores.disks)
    return ChunksRead(
        after, count, read_bytes, stored_bytes, damaged, unread, count == len(handles)
    )
