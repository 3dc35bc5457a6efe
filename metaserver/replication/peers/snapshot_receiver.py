"""Receives a snapshot when this member has fallen behind the leader's log (Raft section 7).

The received data is stored in ``incoming/``: see ``snapshot_file.py``. A complete snapshot becomes
a checkpoint of this member, which the driver installs in place of the state and the log.
"""

import logging
from collections.abc import Awaitable
from typing import Protocol

from ....fs.errors import Code, TideError
from ....fs.ids import ServerId, server_name
from ....fs.limits import MIB, SNAPSHOT_BUSY_MS, SNAPSHOT_SYNC_BYTES
from ....fs.messages.hello import METASERVER
from ....fs.messages.raft import OfferSnapshot, SnapshotPiece, SnapshotWanted
from ....fs.ports.disk import Disk
from ....fs.rpc.peer import Incoming, Peer
from ...storage.checkpoint import Checkpoint, Checkpoints
from .snapshot_file import DIRECTORY, IncomingSnapshot, discard, forget_pieces, unfinished

log = logging.getLogger(__name__)


class CoreView(Protocol):
    """The part of ``Core`` that the receiver reads."""

    @property
    def leader(self) -> int: ...

    @property
    def commit_index(self) -> int: ...


class Installer(Protocol):
    """The part of the driver that the receiver uses."""

    @property
    def core(self) -> CoreView: ...

    async def install(self, checkpoint: Checkpoint) -> None: ...


class SnapshotReceiver:
    """The snapshot receiver of one member. ``handle`` answers OfferSnapshot and SnapshotPiece."""

    def __init__(self, disk: Disk, checkpoints: Checkpoints, driver: Installer) -> None:
        self._disk = disk
        self._checkpoints = checkpoints
        self._driver = driver
        self._snapshot: IncomingSnapshot | None = None
        self._sender: Peer | None = None
        self._busy = False
        """Whether an offer or a complete snapshot is being checked. Offers and pieces are refused
        meanwhile."""
        self._syncs = 0
        """The number of syncs in progress. Pieces are accepted meanwhile, but not offers, which
        might close the files."""

    def handle(self, incoming: Incoming) -> Awaitable[None] | None:
        """The handler for the RPC shell."""
        if isinstance(incoming.request, OfferSnapshot):
            self._check_sender(incoming.peer)
            self._begin_work()
            return self._work(self._offered(incoming.request, incoming))
        assert isinstance(incoming.request, SnapshotPiece)
        return self._take(incoming.request, incoming)

    async def discard_obsolete(self) -> None:
        """Remove a partly received snapshot if it is obsolete. Call this once, at startup."""
        found = await unfinished(self._disk)
        if found is None or found.offer.index <= self._driver.core.commit_index:
            await self._discard(found)
        else:
            self._snapshot = found

    def close(self) -> None:
        """Close the files at shutdown. The received data is preserved for the next start."""
        if self._snapshot is not None:
            self._snapshot.close()

    # --- offers ------------------------------------------------------------------------------

    def _check_sender(self, peer: Peer) -> None:
        if peer.remote.role != METASERVER:
            raise TideError(
                Code.WRONG_ROLE, f"{peer.name} is not a metaserver: it cannot offer snapshots"
            )
        leader = self._driver.core.leader
        if peer.remote.server != leader:
            name = server_name(ServerId(leader)) if leader else "nobody"
            raise TideError(
                Code.NOT_LEADER, f"{peer.name} offers a snapshot; {name} leads, as far as is known"
            )

    def _begin_work(self) -> None:
        if self._busy or self._syncs:
            raise TideError(
                Code.BUSY, "a snapshot is being checked or installed", delay_ms=SNAPSHOT_BUSY_MS
            )
        self._busy = True

    async def _work(self, doing: Awaitable[None]) -> None:
        try:
            await doing
        finally:
            self._busy = False

    async def _offered(self, offer: OfferSnapshot, incoming: Incoming) -> None:
        if self._snapshot is None:
            self._snapshot = await unfinished(self._disk)
        if offer.index <= self._driver.core.commit_index:
            await self._discard(self._snapshot)
            incoming.reply(SnapshotWanted(offset=offer.length))
            return
        if await self._install_adopted(offer):
            incoming.reply(SnapshotWanted(offset=offer.length))
            return
        if self._snapshot is None or self._snapshot.offer != offer:
            await self._discard(self._snapshot)
            self._check_space(offer)
            self._snapshot = await IncomingSnapshot.begin(self._disk, offer)
        self._sender = incoming.peer
        log.info(
            "%s sends a snapshot of %d: %d of %d MiB are received",
            incoming.peer.name,
            offer.index,
            self._snapshot.offset // MIB,
            offer.length // MIB,
        )
        if self._snapshot.offset == offer.length:
            await self._finish(self._snapshot, incoming)
        else:
            incoming.reply(SnapshotWanted(offset=self._snapshot.offset))

    def _check_space(self, offer: OfferSnapshot) -> None:
        """Raise NO_SPACE unless both the snapshot and the working copy made from it fit."""
        free_bytes = self._disk.space().free_bytes
        needed_bytes = 2 * offer.length
        if needed_bytes > free_bytes:
            raise TideError(
                Code.NO_SPACE,
                f"a snapshot of {offer.length // MIB} MiB needs twice that on the disk, which has"
                f" {free_bytes // MIB} MiB left: free space on it",
            )

    async def _discard(self, snapshot: IncomingSnapshot | None) -> None:
        self._snapshot = self._sender = None
        if snapshot is not None:
            snapshot.close()
        await discard(self._disk)

    # --- pieces ------------------------------------------------------------------------------

    def _take(self, piece: SnapshotPiece, incoming: Incoming) -> Awaitable[None] | None:
        snapshot = self._snapshot
        if snapshot is None or self._busy or incoming.peer is not self._sender:
            raise TideError(
                Code.INVALID, f"{incoming.peer.name} sends pieces of a snapshot it has not offered"
            )
        if piece.index != snapshot.offer.index:
            raise TideError(
                Code.INVALID,
                f"a piece of the snapshot of {piece.index}, but that of {snapshot.offer.index} was"
                " offered",
            )
        snapshot.take(piece, incoming.payload)
        if snapshot.offset == snapshot.offer.length:
            self._busy = True
            return self._work(self._finish(snapshot, incoming))
        if snapshot.unsynced_bytes >= SNAPSHOT_SYNC_BYTES:
            self._syncs += 1
            return self._sync(snapshot, incoming)
        incoming.reply(SnapshotWanted(offset=snapshot.offset))
        return None

    async def _sync(self, snapshot: IncomingSnapshot, incoming: Incoming) -> None:
        try:
            await self._put_on_disk(snapshot)
        finally:
            self._syncs -= 1
        incoming.reply(SnapshotWanted(offset=snapshot.offset))

    async def _put_on_disk(self, snapshot: IncomingSnapshot) -> None:
        """Sync the received data. After a failure the data is discarded, because a later sync would
        neither repair it nor report the failure: see ``File.sync``."""
        try:
            await snapshot.sync()
        except TideError:
            await self._discard(snapshot)
            raise

    # --- complete snapshots ------------------------------------------------------------------

    async def _finish(self, snapshot: IncomingSnapshot, incoming: Incoming) -> None:
        """Verify a complete snapshot, turn it into a checkpoint, install it, and reply."""
        offer = snapshot.offer
        if not await snapshot.verify():
            log.warning(
                "the snapshot of %d that %s has sent does not match its checksum: it is discarded,"
                " and the transfer restarts",
                offer.index,
                incoming.peer.name,
            )
            await self._discard(snapshot)
            self._snapshot = await IncomingSnapshot.begin(self._disk, offer)
            self._sender = incoming.peer
            incoming.reply(SnapshotWanted(offset=0))
            return
        await self._put_on_disk(snapshot)
        snapshot.close()
        self._snapshot = self._sender = None
        checkpoint = await self._checkpoints.adopt(
            DIRECTORY,
            index=offer.index,
            term=offer.term,
            length=offer.length,
            checksum=offer.checksum,
        )
        forget_pieces(self._disk, checkpoint.directory)
        await self._install(checkpoint)
        incoming.reply(SnapshotWanted(offset=offer.length))

    async def _install_adopted(self, offer: OfferSnapshot) -> bool:
        """Install a snapshot that was received earlier but could not be installed. Return whether
        that succeeded."""
        wanted = (offer.index, offer.term, offer.length, offer.checksum)
        for checkpoint in await self._checkpoints.found():
            manifest = checkpoint.manifest
            found = (manifest.index, manifest.term, manifest.length, manifest.checksum)
            if manifest.received and found == wanted:
                return await self._install_if_good(checkpoint)
        return False

    async def _install_if_good(self, checkpoint: Checkpoint) -> bool:
        try:
            await self._checkpoints.verify(checkpoint)
        except TideError as error:
            log.warning("the snapshot that was received earlier is not installed: %s", error)
            return False
        await self._install(checkpoint)
        return True

    async def _install(self, checkpoint: Checkpoint) -> None:
        await self._driver.install(checkpoint)
        log.info("the snapshot of %d is installed", checkpoint.manifest.index)
