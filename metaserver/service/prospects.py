"""Judges from a sample of the chunks whether the leader's copies and moves can finish."""

from collections.abc import Sequence

from ...fs.messages.health import RepairProgress
from ...fs.process.quantities import format_size
from ..chunks.capacity import Demand, Fit, fit
from ..chunks.handle_sets import HandleSet
from ..chunks.locations import Chunkserver
from ..chunks.replica_mover import move_apart
from .leader import Leader

SAMPLE = 200
NO_MOVES = "the metaservers are configured with `move_rate = 0`, so nothing is moved; raise it"
MOVES_FAIL = "the last moves have all failed; the leader's log says why"


def _fit(
    leader: Leader, handles: HandleSet, targets: Sequence[Chunkserver], default_count: int = 0
) -> Fit:
    """Whether ``targets`` have space for all replicas of these chunks that they lack.
    ``default_count``: a higher replica count that the cluster is about to get."""
    state = leader.state
    volumes = state.tables.volumes
    usable_bytes = {server.server: server.candidate.usable_bytes for server in targets}
    sample = handles.sample(SAMPLE)
    demands = []
    for handle in sample:
        if (chunk := state.chunk(handle)) is None:
            continue
        # A stale or damaged replica is replaced where it is.
        holders = {server.server for server in leader.chunkservers.holders(handle)}
        holders &= usable_bytes.keys()
        wanted = state.replica_count_for(handle, chunk)
        if volumes.exists(chunk.volume) and not volumes.get(chunk.volume).copies:
            wanted = max(wanted, default_count)
        if (copies := wanted - len(holders)) > 0:
            size_bytes = max(1, state.length_of_chunk(handle)) * len(handles) // len(sample)
            demands.append(Demand(size_bytes, copies, holders))
    return fit(demands, usable_bytes)


def _chunks_on(servers: Sequence[Chunkserver]) -> HandleSet:
    handles = HandleSet()
    for server in servers:
        handles.update(server.replicas.handles)
    return handles


def fit_of_count(leader: Leader, replicas: int) -> Fit:
    """Whether the chunks fit if the cluster's replica count is raised to ``replicas``."""
    servers = leader.chunkservers
    return _fit(leader, _chunks_on(servers.all()), servers.not_draining(), replicas)


def drain_obstacle(
    leader: Leader, departing: Sequence[Chunkserver], remaining: Sequence[Chunkserver]
) -> str:
    """Why the replicas on ``departing`` cannot move to ``remaining``; empty if they can."""
    found = _fit(leader, _chunks_on(departing), remaining)
    if found.is_short:
        return (
            f"{format_size(found.needed_bytes)} must be moved, and the others have"
            f" {format_size(found.possible_bytes)} free for it, because none takes a second replica"
            " of a chunk; add others first, with `tidefs chunkserver add`"
        )
    return ""


def drain_stall(leader: Leader, draining: Sequence[Chunkserver]) -> str:
    """Why a drain that has enough space does not advance; empty if it does."""
    if leader.maintenance.moving.is_failing:
        return MOVES_FAIL
    servers = leader.chunkservers
    for server in draining:
        sample = server.replicas.handles.sample(SAMPLE) if server.connected else []
        if sample and all(
            (chunk := leader.state.chunk(handle)) is not None
            and all(handle in holder.damaged for holder in servers.good(handle, chunk.version))
            for handle in sample
        ):
            return "the chunks that are left have no good replica; `tidefs fsck` names their files"
    return ""


def repair_obstacle(leader: Leader) -> str:
    """Why re-replication cannot finish on the servers that are up; empty if it can."""
    handles = leader.maintenance.repairable()
    up = leader.chunkservers.up()
    for handle in handles.sample(SAMPLE):
        chunk = leader.state.chunk(handle)
        if chunk and (wanted := leader.state.replica_count_for(handle, chunk)) > len(up):
            return f"{wanted} replicas need {wanted} chunkservers, and {len(up)} are up"
    found = _fit(leader, handles, up)
    if found.is_short:
        return (
            f"the missing replicas need {format_size(found.needed_bytes)}, and the chunkservers"
            f" that lack them have {format_size(found.possible_bytes)} free"
        )
    return ""


def repair_progress(leader: Leader) -> RepairProgress | None:
    """The rate of the running repair. It has no remaining time if it cannot finish."""
    progress = leader.maintenance.repair_progress()
    if progress is not None and repair_obstacle(leader):
        return RepairProgress(progress.chunks_per_s, progress.bytes_per_s, None)
    return progress


def separation_obstacle(leader: Leader, handles: HandleSet) -> str:
    """Why no replicas of these misplaced chunks are being moved apart; empty if some are."""
    servers = leader.chunkservers
    if not leader.config.move_rate:
        return NO_MOVES
    if servers.in_maintenance:
        return "nothing is moved apart during a maintenance"
    candidates = [server.candidate for server in servers.not_draining()]
    if not any(
        (holders := servers.holders(handle)) and move_apart(handle, holders, candidates, _first)
        for handle in handles.sample(SAMPLE)
    ):
        return "the chunkservers that would separate them are full; free space there, or add disks"
    return MOVES_FAIL if leader.maintenance.moving.is_failing else ""


def _first(count: int) -> int:
    return 0
