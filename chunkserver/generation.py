"""Notices that this chunkserver has gone back in time, and has its replicas verified.

All writes under one grant have the same chunk version, so versions do not expose every old image
of a disk. The server therefore increments its *generation* after writes, and the leader logs it.
A server with a lower generation than the logged one serves nothing, and is not registered, until
the leader has compared its replicas with the others (`metaserver/chunks/reverted.py`).
"""

import logging
from collections.abc import Callable

import trio

from ..fs.errors import TideError
from ..fs.limits import GENERATION_MS
from ..fs.messages.chunk import EndVerification, ReplicaDigest, VerifyReplicas
from ..fs.rpc.peer import Peer
from .disks.server_files import GENERATION, ServerFiles
from .disks.stores import Stores
from .storage.chunk_format import digest_of

VERIFIED_AT_ONCE = 100
RETRY_S = 1.0

log = logging.getLogger(__name__)


class Generation:
    """The generation of one chunkserver. ``number`` may be reported to the leader."""

    def __init__(self, files: ServerFiles, number: int, *, is_empty: bool) -> None:
        self.number = number
        self.is_confirmed = is_empty and not number
        """Whether the replicas may be served."""
        self._files = files
        self._written = trio.Event()

    def written(self) -> None:
        """Record a write that an image of the disks from this generation may lack."""
        self._written.set()

    async def run(self, on_change: Callable[[], None]) -> None:
        """Store a new generation after writes, until cancelled."""
        while True:
            await self._written.wait()
            if self.is_confirmed:
                self._written = trio.Event()
                number = self.number + 1
                try:
                    await self._files.write(GENERATION, b"%d\n" % number)
                except TideError as error:  # the leader reports a full or failed disk
                    log.debug("generation %d is not stored yet: %s", number, error)
                    self.written()
                else:
                    self.number = max(self.number, number)
                    on_change()
            await trio.sleep(GENERATION_MS / 1000)

    async def catch_up(self, leader: Peer, stores: Stores, logged: int) -> None:
        """Have all replicas verified, and adopt the ``logged`` generation."""
        self.is_confirmed = False
        log.warning("the disks are from generation %d of %d: verifying them", self.number, logged)
        for disk in stores.disks:
            await disk.store.inventory.complete.wait()
        left = sorted(stores.handles())
        unverified = 0
        while left:
            asked = left
            left = []
            for start in range(0, len(asked), VERIFIED_AT_ONCE):
                handles = asked[start : start + VERIFIED_AT_ONCE]
                for handle in handles:
                    await stores.read_header(handle)
                digests = [
                    await _digest(stores, handle, entry.version)
                    for handle in handles
                    if (entry := stores.entry(handle)) is not None
                ]
                reply = await leader.call(VerifyReplicas(digests, len(asked) - start + len(left)))
                left += reply.postponed
                unverified += reply.alone
            if left:
                await trio.sleep(RETRY_S)
        await leader.call(EndVerification(unverified))
        self.number = logged
        self.written()


async def _digest(stores: Stores, handle: int, version: int) -> ReplicaDigest:
    try:
        async with stores.loaded(handle) as chunk, chunk.lock:
            return ReplicaDigest(handle, version, digest_of(chunk.sums))
    except TideError:
        return ReplicaDigest(handle, version, None)


async def load_generation(files: ServerFiles, stores: Stores) -> Generation:
    """Return the highest stored generation. A missing or damaged one counts as the oldest."""
    try:
        number = await files.read_highest(GENERATION) or 0
    except TideError as error:
        log.warning("%s: the replicas will be verified", error.detail)
        number = 0
    return Generation(files, number, is_empty=not any(disk.chunks for disk in stores.disks))
