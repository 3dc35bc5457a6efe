"""Defects in the chunkservers' paths for streams and for scattered writes."""

from tidefs.chunkserver.storage.chunk import Chunk
from tidefs.chunkserver.storage.durability import EARLY_SYNC_BLOCKS, Checkpointer
from tidefs.chunkserver.storage.journal_format import Kind, sync_body


def calls_streams_synced(_before):
    """For ``Checkpointer.sync_if_long``: journal the checksums, but do not sync the file."""

    def sync_if_long(self: Checkpointer, chunk: Chunk) -> None:
        if len(chunk.unsynced) >= EARLY_SYNC_BLOCKS:
            body = sync_body([(block, chunk.sums[block]) for block in sorted(chunk.unsynced)])
            chunk.record_appended(self.journal.append(Kind.SYNC, chunk.handle, [body]))
            chunk.unsynced.clear()

    return sync_if_long


def applies_the_first_patch_only(patches_done):
    """For ``Chunk.patches_done``."""

    def done(self: Chunk, first, plans, now_ns):
        grown_bytes = patches_done(self, first, plans[:1], now_ns)
        self.newest_record = first + len(plans) - 1
        self.forget_partial_blocks()
        return grown_bytes

    return done
