"""The invariants of the servers, checked by RPC once all faults have healed and the load has ended.

Every chunk has its full replica count; synced data is identical on every replica that the leader
lists; and all members of the group have the same state.
"""

from collections.abc import Sequence
from typing import Any

import trio
from tidefs.deploy.fstest.stress.checkers.excuses import Scope
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, LAYOUT_CHUNKS_MAX
from tidefs.fs.messages.base import Request
from tidefs.fs.messages.chunk import ReadChunk
from tidefs.fs.messages.health import NOTICE
from tidefs.fs.messages.hello import ANY_CLUSTER, CLIENT
from tidefs.fs.messages.locations import ChunkLocation
from tidefs.fs.messages.meta import GetLayout, GetStatus
from tidefs.fs.messages.raft import Digest, GetDigest
from tidefs.fs.ports import Ports
from tidefs.fs.rpc.peer import Identity, Peer, connect, no_requests

from ...workloads.admin import TRY_AGAIN
from ...workloads.rivals import Rival
from ...workloads.sharers import Sharer
from ...workloads.workload import Worker
from ..cluster import Cluster, Process
from ..user import as_text
from .conditions import ViolationError
from .excused import DAMAGED_REPLICA
from .file_model import FileModel
from .model import Node

POLL_S = 1.0
REPAIRED = "it has been replaced"
WELL_AFTER_MAX_S = 120.0
AGREE_AFTER_MAX_S = 30.0


async def check_servers(cluster: Cluster, workers: Sequence[Worker | Rival | Sharer]) -> None:
    """Check all servers. The models of ``workers`` determine which data was synced."""
    visitor = Process(cluster, "inspector")
    ports, scope = visitor.begin(visitor.no_disk())

    async def inspect() -> None:
        async with trio.open_nursery() as nursery:
            inspector = Inspector(ports, nursery, cluster)
            if cluster.chunkservers:
                await inspector.wait_until_well()
            else:
                await inspector.wait_until_led()
            for worker in workers:
                while not await inspector.compare_replicas(worker):
                    await inspector.wait_until_well()
            await inspector.compare_members()
            nursery.cancel_scope.cancel()

    await visitor.live(scope, inspect)


class Inspector:
    """Queries the servers as a client does, without a mount."""

    def __init__(self, ports: Ports, nursery: trio.Nursery, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rot_was_met = False
        self._ports = ports
        self._nursery = nursery
        self._peers: dict[str, Peer] = {}

    async def _peer(self, address: str) -> Peer:
        peer = self._peers.get(address)
        if peer is None or peer.closed:
            hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
            peer = await connect(self._ports, address, hello, no_requests, self._nursery)
            self._peers[address] = peer
        return peer

    async def _ask_leader(self, request: Request[Any]) -> Any:
        """Send a request to the current leader and return the reply."""
        while True:
            for address in self._cluster.addresses():
                try:
                    return await (await self._peer(address)).call(request)
                except TideError as error:
                    if error.code not in TRY_AGAIN:
                        raise
            await trio.sleep(POLL_S)

    async def wait_until_well(self) -> None:
        """Wait until the leader reports no problem; a timeout is a violation."""
        said = ""
        with trio.move_on_after(WELL_AFTER_MAX_S):
            while True:
                status = await self._ask_leader(GetStatus())
                # Repaired damage is still reported to operators for a while. A scenario chooses its
                # replica count and its number of metaservers on purpose.
                problems = [
                    one.sentence()
                    for one in status.alerts
                    if one.severity != NOTICE
                    and one.name not in ("REPLICA_COUNT_LOW", "SINGLE_POINT_OF_FAILURE")
                    and not one.cause.endswith(REPAIRED)
                ]
                if not status.chunks_missing_copies and not problems:
                    return
                said = f"{status.chunks_missing_copies} chunks miss copies; {problems}"
                await trio.sleep(POLL_S)
        raise ViolationError(f"still not well after {WELL_AFTER_MAX_S:.0f} s: {said}")

    async def wait_until_led(self) -> None:
        """Wait until there is a leader that has applied all committed entries."""
        await self._ask_leader(GetStatus())

    async def compare_members(self) -> None:
        """Wait until all members have applied the same log, and check that their states are
        equal."""
        said = ""
        with trio.move_on_after(AGREE_AFTER_MAX_S):
            while True:
                try:
                    digests = await self._digests()
                except TideError as error:
                    if error.code not in TRY_AGAIN:
                        raise
                    said = str(error)
                else:
                    said = ", ".join(
                        f"{host}: {each.digest:016x} at {each.applied_index}"
                        for host, each in digests.items()
                    )
                    if len({each.applied_index for each in digests.values()}) == 1:
                        if len({each.digest for each in digests.values()}) > 1:
                            raise ViolationError(f"members have different states: {said}")
                        self._cluster.trace.note("check", said)
                        return
                await trio.sleep(POLL_S / 4)
        raise ViolationError(f"after {AGREE_AFTER_MAX_S:.0f} s members do not agree: {said}")

    async def _digests(self) -> dict[str, Digest]:
        found = {}
        for member in self._cluster.metaservers:
            peer = await self._peer(member.place.addresses[0])
            found[member.host] = await peer.call(GetDigest())
        return found

    async def compare_replicas(self, worker: Worker | Rival | Sharer) -> bool:
        """Check that each replica of a fully synced file holds exactly the expected data.

        Return False if this read was the first to detect bit rot, which the servers will now
        repair.
        """
        self._rot_was_met = False
        for path, node in worker.tree.paths():
            if node.kind is Kind.FILE and node.file.all_synced():
                await self._compare_file(node, f"{worker.name} {as_text(path)}")
        return not self._rot_was_met

    async def _compare_file(self, node: Node, name: str) -> None:
        assert node.inode is not None
        count = -(-node.file.size // CHUNK_BYTES)
        for first in range(0, count, LAYOUT_CHUNKS_MAX):
            asked = GetLayout(
                inode=node.inode,
                first=first,
                count=min(count - first, LAYOUT_CHUNKS_MAX),
                write=False,
            )
            for place in (await self._ask_leader(asked)).chunks:
                await self._compare_chunk(place, node.file, name)

    async def _compare_chunk(self, place: ChunkLocation, file: FileModel, name: str) -> None:
        base = place.index * CHUNK_BYTES
        wanted = file.expected(base, min(CHUNK_BYTES, file.size - base))
        for replica in place.replicas:
            peer = await self._peer(replica.addresses[0])
            asked = ReadChunk(
                handle=place.handle, version=place.version, offset=0, length=len(wanted)
            )
            try:
                _, payload = await peer.exchange(asked)
            except TideError as error:
                conditions = self._cluster.conditions
                damaged_s = conditions.damaged.get((replica.host, place.handle))
                if error.code is not Code.BAD_CHECKSUM or damaged_s is None:
                    raise
                scope = Scope(name, replica.host, damaged_s, trio.current_time())
                conditions.excuses.use(DAMAGED_REPLICA, scope)
                self._rot_was_met = True
                continue
            found = bytes(payload).ljust(len(wanted), b"\0")
            if found != wanted:
                at = next(at for at in range(len(wanted)) if wanted[at] != found[at])
                raise ViolationError(
                    f"{name}: replica of chunk {place.handle:x} on {replica.host} differs from what"
                    f" was synced at byte {base + at}: {found[at]:#04x}, not {wanted[at]:#04x}"
                )
