"""Checks whether chunkservers can be drained, and reports the progress of moves."""

from collections.abc import Collection, Iterator

from ...fs.messages.hello import CHUNKSERVER
from ...fs.process.quantities import format_size
from ..chunks import locations
from .leader import Leader
from .server_list import server_title

SAMPLE = 200
"""The number of chunk lengths that are sampled to estimate how much data a server stores."""


def obstacle(leader: Leader, leaving: Collection[int]) -> str:
    """Why ``leaving`` and the servers already draining cannot be drained; empty if they can."""
    servers, state = leader.chunks.servers, leader.state
    departing = [one for one in servers.all() if one.draining or one.server in leaving]
    if not leaving and not any(one.replicas for one in departing):
        return ""
    remaining = [one for one in servers.not_draining() if one not in departing]
    wanted = max(state.replica_count_of(volume.root) for volume in state.volumes())
    if not leader.config.move_rate:
        return "the metaservers are configured with `move_rate = 0`, so nothing is moved"
    if len(remaining) < wanted:
        return (
            f"{len(remaining)} chunkservers that are up would be left for {wanted} replicas; add"
            " others first, with `tidefs chunkserver add`"
        )
    needed_bytes = sum(_stored_bytes(leader, one) for one in departing)
    candidates = [one.candidate for one in remaining]
    free_bytes = sum(one.free_bytes for one in candidates if one.has_space)
    if needed_bytes > free_bytes:
        return (
            f"{format_size(needed_bytes)} must be moved, and the others have"
            f" {format_size(free_bytes)} free; add others first, with `tidefs chunkserver add`"
        )
    return ""


def _stored_bytes(leader: Leader, server: locations.Chunkserver) -> int:
    lengths = [
        leader.state.length_of_chunk(handle)
        for handle, _ in zip(server.replicas.handles, range(SAMPLE), strict=False)
    ]
    return sum(lengths) * len(server.replicas) // max(1, len(lengths))


def notes(leader: Leader) -> Iterator[str]:
    """Status notes on the replicas that are being moved, with the reasons."""
    moving = leader.maintenance.moving
    for server in leader.chunks.servers.all():
        if server.draining and server.connected:
            left = f"being drained: {len(server.replicas):,} chunks are left"
            is_empty = not (server.replicas or server.is_report_incomplete)
            yield f"{_name(server)} is {'empty, and can be removed' if is_empty else left}"
    if count := moving.sharing_domain:
        label = leader.config.domain_label
        when = "will be" if leader.chunks.servers.in_maintenance else "are being"
        yield f"{count:,} chunks have replicas with the same {label}: they {when} moved apart"
    if moving.rebalancing is not None:
        full, empty = moving.rebalancing
        yield f"chunks are being moved from {_name(full)} to {_name(empty)}, which has more space"


def _name(server: locations.Chunkserver) -> str:
    return server_title(CHUNKSERVER, server.server, server.address.host)
