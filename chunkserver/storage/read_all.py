"""ReadAll: read all chunks as fast as the disk allows, a part with each request."""

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.chunk import ChunksRead, ReadAll
from .scrub import damaged_blocks
from .store import Store

READ_S = 1.0
"""After so long no further chunk is begun."""


async def read_all(store: Store, request: ReadAll) -> ChunksRead:
    """See the request."""
    await store.inventory.complete.wait()
    until = trio.current_time() + READ_S
    after, some = request.after, request.only or store.table.index
    handles = sorted(handle for handle in some if handle > after)
    damaged: list[tuple[int, int, int]] = []
    unread: list[tuple[int, str]] = []
    count = read_bytes = 0
    for handle in handles:
        entry = store.table.entry(handle)
        if entry is not None:
            try:
                found = await damaged_blocks(store, handle)
            except TideError as error:
                if error.code is not Code.NO_CHUNK:  # it was deleted meanwhile
                    unread.append((handle, str(error)))
            else:
                damaged += [(handle, entry.version, offset) for offset in found]
                read_bytes += entry.stored_bytes
        count += 1
        after = handle
        if trio.current_time() >= until:
            break
    return ChunksRead(
        after, count, read_bytes, store.table.stored_bytes, damaged, unread, count == len(handles)
    )
