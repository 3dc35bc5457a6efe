"""Hands uploads to the offline log when a connected mount would wait for them for too long."""

import logging
from collections import deque

import trio

from ...file_io.file_table import FileTable
from ...servers.chunks.client import ChunkClient
from ..disconnected.servers import DisconnectableServers

log = logging.getLogger(__name__)

SAMPLE_S = 1
SAMPLES = 3
WAIT_MAX_S = 10
"""A mount buffers at most DIRTY_MAX_BYTES, so a link that sends those in this time is never slow,
whatever the size of the file."""


async def watch_uplink(
    servers: DisconnectableServers, files: FileTable, chunks: ChunkClient
) -> None:
    """Measure the upload rate while data is waiting, forever. A link that delivers nothing does not
    count as slow: the probe and the request timeouts handle that case."""
    samples: deque[tuple[float, int]] = deque(maxlen=SAMPLES)
    delivered_bytes = 0
    while True:
        await trio.sleep(SAMPLE_S)
        waiting_bytes = _waiting_bytes(files)
        before_bytes = delivered_bytes
        delivered_bytes = chunks.paced_bytes
        if not waiting_bytes:
            samples.clear()
        elif delivered_bytes > before_bytes:
            samples.append((trio.current_time(), delivered_bytes))
        if len(samples) < SAMPLES:
            continue
        (first_s, first_bytes), *_, (last_s, last_bytes) = samples
        rate = (last_bytes - first_bytes) / (last_s - first_s)
        if waiting_bytes > rate * WAIT_MAX_S:
            log.info("the link sends %d bytes/s: changes are sent in the background", rate)
            servers.log_writer.send_in_background()
            samples.clear()


def _waiting_bytes(files: FileTable) -> int:
    if not files.account.bytes:
        return 0
    return sum(
        file.writes.changes.dirty.bytes + file.writes.changes.pushing.bytes
        for file in files.modified()
    )
