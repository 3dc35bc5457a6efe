"""Health of the replicas: missing replicas, the replica count, and placement."""

from collections.abc import Iterator

from ....fs.limits import REPLICAS_DEFAULT
from ....fs.messages.health import ERROR, NOTICE, WARNING, Alert
from ...state.cluster_settings import is_replica_count_chosen
from ...state.versions import CLUSTER_SETTINGS
from ..leader import Leader
from ..replica_count import followers, machine_count
from ..server_list import inode_list
from .chunkservers import down_chunkservers


def check_replicas(leader: Leader) -> Iterator[Alert]:
    """The findings about replicas."""
    yield from _missing(leader)
    yield from _count(leader)
    yield from _placement(leader)


def _missing(leader: Leader) -> Iterator[Alert]:
    missing = leader.maintenance.summary
    if repairable := missing.chunks - missing.lost:
        down = down_chunkservers(leader).keys()
        is_planned = bool(down) and down <= leader.windows.remaining_ms().keys()
        yield Alert(
            "REPLICAS_MISSING",
            NOTICE if is_planned else WARNING,
            f"{repairable} chunks are under-replicated",
            ""
            if is_planned
            else "wait for re-replication, which needs enough running chunkservers with free space",
        )
    if missing.unavailable:
        yield Alert(
            "CHUNKS_UNAVAILABLE",
            ERROR,
            f"{missing.unavailable} chunks have no replica on any server that is up",
            _remedy_for_unavailable(leader),
        )


def _remedy_for_unavailable(leader: Leader) -> str:
    start = "start the chunkservers that are down, or move their disks with `tidefs disk adopt`"
    if not any(server.has_failed_disk for server in leader.chunks.servers.up()):
        return start
    repair = "repair or mount the failed disks (`tidefs disk list`), and run `tidefs disk add`"
    return f"{start}; {repair}" if down_chunkservers(leader) else repair


def check_lost(leader: Leader) -> Iterator[Alert]:
    """The chunks that no chunkserver has, with the inodes of their files."""
    missing = leader.maintenance.summary
    if missing.lost:
        recovery = leader.state.tables.recoveries.last
        when = "machines lose power before a file is synced, or its disks are removed"
        if recovery is not None:
            when = (
                "files were deleted or replaced, or snapshots were removed, after the time of the"
                f" recovered metadata, or when {when}"
            )
        yield Alert(
            "CHUNKS_LOST",
            ERROR,
            f"the data of {missing.lost} chunks is lost (files with inode"
            f" {inode_list(missing.lost_in)}): all chunkservers are up and none has them. That"
            f" happens when {when}",
            "if a removed disk is still readable, mount it and run `tidefs disk adopt`."
            " Otherwise write these files again, or delete them. Then purge them from the trash"
            " (`tidefs trash empty PATH`), and remove the snapshots that hold the chunks; `tidefs"
            " fsck SOURCE` names the files and their snapshots. If a metadata backup pins the"
            " chunks, create a new one",
        )


def _count(leader: Leader) -> Iterator[Alert]:
    state = leader.state
    replicas, machines = state.totals.replicas, machine_count(state)
    possible = min(machines, REPLICAS_DEFAULT)
    if replicas >= possible:
        return
    cause = f"the cluster's replica count is {replicas}, although {machines} machines store data"
    command = f"`tidefs cluster set SOURCE --replicas {possible}`"
    if is_replica_count_chosen(state.tables.kv):
        severity, cause, remedy = NOTICE, f"{cause}; an administrator chose that count", ""
    elif state.totals.version < CLUSTER_SETTINGS:
        severity, remedy = NOTICE, f"upgrade all metaservers, then run {command}"
    else:
        severity = WARNING if followers(state) else NOTICE
        remedy = f"run {command}, or confirm the low count with `--replicas {replicas}`"
    yield Alert("REPLICA_COUNT_LOW", severity, cause, remedy)


def _placement(leader: Leader) -> Iterator[Alert]:
    count = leader.maintenance.moving.on_one_host
    if not count:
        return
    if not leader.config.move_rate:
        remedy = "configure the metaservers with a `move_rate` above 0"
    elif leader.chunks.servers.in_maintenance:
        remedy = "replicas are moved apart when the maintenance has ended"
    else:
        remedy = "wait while replicas are moved apart, which needs free space on another host"
    cause = f"{count:,} chunks have all their replicas on one host, although there are other hosts"
    yield Alert("REPLICAS_ON_ONE_HOST", WARNING, cause, remedy)
