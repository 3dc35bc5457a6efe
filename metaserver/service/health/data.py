"""Health checks of the stored data: replicas, damage, space, snapshots, backups, recoveries."""

from collections.abc import Iterator, Sequence

import trio

from ....fs.attributes import BACKUP_XATTR, FAILED_BACKUP_XATTR, RESTORE_XATTR
from ....fs.ids import ROOT, ServerId, server_name
from ....fs.limits import MIB, REPLICAS_DEFAULT
from ....fs.messages.health import ERROR, NOTICE, WARNING, Alert, from_sentence
from ....fs.messages.hello import CHUNKSERVER
from ....fs.messages.recovery import RECOVERY_HOLD
from ....fs.process.quantities import count, format_size
from ...chunks.cold.decoding import is_decodable
from ...chunks.maintenance import UNAVAILABLE_LISTED
from ...chunks.placement import SPACE_PARTS
from ...state.tables.recovery import EXPIRED, FOR_SPACE, NOT_PINNED
from ...state.tables.servers import is_replica_count_chosen
from ..incidents import Incident
from ..leader import Leader
from ..prospects import repair_obstacle, separation_obstacle, stripe_obstacle
from ..replica_count import followers, machine_count
from ..server_list import file_list, inode_list, server_title
from .servers import down_chunkservers


def check_replicas(leader: Leader, *, with_paths: bool = True) -> Iterator[Alert]:
    """The findings about replicas."""
    yield from _missing(leader)
    yield from _unavailable(leader, with_paths=with_paths)
    yield from _count(leader)
    yield from _placement(leader)


def _missing(leader: Leader) -> Iterator[Alert]:
    missing = leader.maintenance.summary
    if not missing.chunks - missing.lost:
        return
    parts = leader.maintenance.cold.missing_parts
    down = down_chunkservers(leader).keys()
    is_planned = bool(down) and down <= leader.windows.remaining_ms().keys()
    if parts:
        cause = f"{count(len(parts), 'part of a stripe is', 'parts of stripes are')} missing"
        if is_planned:
            yield Alert("REPLICAS_MISSING", NOTICE, cause, "")
        elif why := stripe_obstacle(leader, parts):
            cause += f", and cannot be rebuilt, because {why}"
            remedy = "start chunkservers, free space on them, or add a machine"
            yield Alert("REPLICAS_MISSING", WARNING, cause, remedy)
        else:
            yield Alert("REPLICAS_MISSING", WARNING, cause, "wait for the repair")
    if (repairable := missing.chunks - missing.lost - len(parts)) > 0:
        cause = f"{repairable} chunks are under-replicated"
        if is_planned:
            yield Alert("REPLICAS_MISSING", NOTICE, cause, "")
        elif why := repair_obstacle(leader):
            cause += f", and re-replication cannot finish, because {why}"
            remedy = "start or add chunkservers, free space on them, or lower the replica count"
            yield Alert("REPLICAS_MISSING", WARNING, cause, remedy)
        else:
            yield Alert("REPLICAS_MISSING", WARNING, cause, "wait for re-replication")


def _unavailable(leader: Leader, *, with_paths: bool) -> Iterator[Alert]:
    missing = leader.maintenance.summary
    if (absent := missing.unavailable - len(missing.waiting)) > 0:
        files = _files(leader, missing.some_unavailable, absent) if with_paths else ""
        chunks = count(absent, "chunk has", "chunks have")
        cause = f"{chunks} no replica on any server that is up{files}"
        yield Alert("CHUNKS_UNAVAILABLE", ERROR, cause, _remedy_for_unavailable(leader))
    if awaited := _awaited(leader, missing.waiting):
        waiting = len(missing.waiting)
        files = _files(leader, missing.waiting, waiting) if with_paths else ""
        yield Alert(
            "CHUNKS_UNAVAILABLE",
            ERROR,
            f"the replicas of {count(waiting, 'chunk')} have lost power, and wait for {awaited},"
            f" which may have newer data{files}",
            f"{_remedy_for_unavailable(leader)}. If the data there is gone for good, run `tidefs"
            " chunkserver remove` or `tidefs disk remove`, which loses only unsynced overwrites",
        )


def _awaited(leader: Leader, handles: Sequence[int]) -> str:
    """The servers for which these chunks wait."""
    awaited: set[int] = set()
    for handle in handles[:UNAVAILABLE_LISTED]:
        if (chunk := leader.state.chunk(handle)) is not None:
            awaited.update(leader.chunkservers.awaited(handle, chunk.version))
    return " and ".join(
        server_title(CHUNKSERVER, server.server, server.address.host)
        for server in leader.chunks.all_servers()
        if server.server in awaited
    )


def _files(leader: Leader, handles: Sequence[int], total: int) -> str:
    """The files of the first of ``total`` chunks, in parentheses."""
    state = leader.state
    listed = handles[:UNAVAILABLE_LISTED]
    chunks = ((handle, state.chunk(handle)) for handle in listed)
    inodes = sorted({state.file_with(handle, chunk) for handle, chunk in chunks if chunk})
    return f" (in {file_list(leader, inodes, is_partial=total > len(listed))})" if inodes else ""


def _remedy_for_unavailable(leader: Leader) -> str:
    start = "start the chunkservers that are down, or move their disks with `tidefs disk adopt`"
    if any(server.is_report_incomplete for server in leader.chunkservers.up()):
        wait = "wait until all chunkservers have reported their replicas"
        return f"{wait}; {start}" if down_chunkservers(leader) else wait
    if not any(server.has_failed_disk for server in leader.chunkservers.up()):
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
    replicas = state.totals.replicas
    machines = machine_count(state)
    possible = min(machines, REPLICAS_DEFAULT)
    if replicas >= possible:
        return
    cause = f"the cluster's replica count is {replicas}, although {machines} machines store data"
    command = f"`tidefs cluster set SOURCE --replicas {possible}`"
    if is_replica_count_chosen(state.tables.kv):
        severity = NOTICE
        cause = f"{cause}; an administrator chose that count"
        remedy = ""
    else:
        severity = WARNING if followers(state) else NOTICE
        remedy = f"run {command}, or confirm the low count with `--replicas {replicas}`"
    yield Alert("REPLICA_COUNT_LOW", severity, cause, remedy)


def _placement(leader: Leader) -> Iterator[Alert]:
    chunks = leader.maintenance.moving.on_one_host
    if not chunks:
        return
    remedy = separation_obstacle(leader, chunks) or "wait while replicas are moved apart"
    subject = count(len(chunks), "chunk has all its", "chunks have all their")
    cause = f"{subject} replicas on one host, although there are other hosts"
    yield Alert("REPLICAS_ON_ONE_HOST", WARNING, cause, remedy)


# --- damage --------------------------------------------------------------------------------------

INCIDENTS_LISTED = 20
"""The most incidents that the status lists. One more alert gives the number of the others."""


def check_damage(leader: Leader) -> Iterator[Alert]:
    """The findings about bad blocks."""
    # A chunk that cannot be repaired is read repeatedly, and its damage is reported each time.
    incidents = leader.incidents.recent(leader.clock.now_ns())
    recent = list(
        {
            (incident.server, incident.handle, incident.offset): incident for incident in incidents
        }.values()
    )
    causes = [_cause(leader, incident) for incident in recent[:INCIDENTS_LISTED]]
    if len(recent) > INCIDENTS_LISTED:
        causes.append(f"{len(recent) - INCIDENTS_LISTED} more bad blocks were found")
    for cause in causes:
        yield Alert("BAD_BLOCK", WARNING, cause, "check the disk, and run `tidefs fsck --read`")


def _cause(leader: Leader, incident: Incident) -> str:
    server = leader.chunkservers.get(incident.server)
    name = server_title(CHUNKSERVER, incident.server, server.address.host if server else "")
    what = (
        f"a bad block on {name}, in chunk {incident.handle:016x} at offset {incident.offset}: it"
        " is unreadable or does not match its checksum"
    )
    if incident.offset < 0:  # the chunkserver's HEADER_OFFSET
        what = f"on {name}, the file of chunk {incident.handle:016x} is missing or has a bad header"
    still = server is not None and incident.handle in server.damaged
    if still and is_decodable(leader.state, leader.chunkservers, incident.handle):
        return f"{what}; its stripe has the data, and it has not been rebuilt yet"
    return f"{what}, and there is no good replica yet" if still else f"{what}; it has been replaced"


# --- free space ----------------------------------------------------------------------------------

LOW_SPACE_PERCENT = 10
_ADD_SPACE = "delete files or snapshots, or add disks or chunkservers"
_UNPINNED = {
    NOT_PINNED: "is missing (see the leader's log)",
    EXPIRED: "has expired",
    FOR_SPACE: "was given up for lack of space",
}


def check_space(leader: Leader) -> Iterator[Alert]:
    """The findings about free space."""
    yield from _chunk_space(leader)
    yield from _metadata_space(leader)
    if leader.config.backup_pin and (warning := leader.state.tables.pins.warning):
        cause = (
            f"the pin of the last metadata backup {_UNPINNED[warning]}, so a restore may lose the"
            " files that have changed since"
        )
        remedy = (
            "run `tidefs backup create SOURCE FILE`, or accept that: `tidefs backup release SOURCE`"
        )
        yield Alert("BACKUP_UNPINNED", WARNING, cause, remedy)


def _chunk_space(leader: Leader) -> Iterator[Alert]:
    for server in leader.chunkservers.up():
        if server.free_bytes < server.total_bytes // SPACE_PARTS:
            name = server_title(CHUNKSERVER, server.server, server.address.host)
            cause = f"the disk of {name} is nearly full: {server.free_bytes // MIB} MiB are free"
            yield Alert("CHUNKSERVER_FULL", WARNING, cause, _ADD_SPACE)
    servers = leader.chunkservers.not_draining()
    total_bytes = sum(server.total_bytes for server in servers)
    free_bytes = sum(server.free_bytes for server in servers)
    # The trash is purged when space is needed.
    trash_bytes = leader.state.tables.trash.stored_bytes() * leader.state.totals.replicas
    if 100 * (free_bytes + trash_bytes) < LOW_SPACE_PERCENT * total_bytes:
        cause = (
            f"less than {LOW_SPACE_PERCENT} % of the chunkservers' space is free"
            f" ({format_size(free_bytes)} of {format_size(total_bytes)})"
        )
        yield Alert("LOW_SPACE", WARNING, cause, _ADD_SPACE)


def _metadata_space(leader: Leader) -> Iterator[Alert]:
    guard = leader.driver.space
    if guard is None:
        return
    space = guard.space()
    if space.spare_bytes < 0:
        yield from_sentence("METADATA_DISK_FULL", ERROR, guard.full_message(-space.spare_bytes))
    elif space.spare_bytes < space.reserve_bytes:
        yield Alert("METADATA_DISK_LOW", WARNING, guard.nearly_full, "free space on that disk")


# --- schedules -----------------------------------------------------------------------------------


def check_schedules(leader: Leader) -> Iterator[Alert]:
    """Report the schedules that fail or are stalled."""
    return _of_schedules(leader, with_paths=True)


def count_schedules(leader: Leader) -> Iterator[Alert]:
    """Report only the number of schedules that fail or are stalled."""
    return _of_schedules(leader, with_paths=False)


def _of_schedules(leader: Leader, *, with_paths: bool) -> Iterator[Alert]:
    for sentence in leader.snapshot_scheduler.problems(with_paths=with_paths):
        yield from_sentence("SCHEDULE_STALLED", WARNING, sentence, separator="; ")


# --- recovery ------------------------------------------------------------------------------------

BACKUP_MAX_AGE_MS = 7 * 86_400_000
"""The default of ``backup_max_age``, which applies once the cluster has had a backup."""
FORMER_MEMBER_SHOWN_S = 600.0
"""How long a former member is reported after it has stopped. The status on its own machine reports
it until it rejoins."""
_CREATE = "run `tidefs backup create SOURCE FILE`, and keep the file on another machine"
_RUN = "run `tidefs backup run SOURCE -- COMMAND`, or read the log of the service that runs it"
_TIME_DIGITS_MAX = 20


def backup_old(leader: Leader) -> Iterator[Alert]:
    """Report a backup of the metadata, or of the files, that is missing or too old, a failed file
    backup, and an unfinished restore."""
    tables = leader.state.tables
    config = leader.config
    last_ns = tables.recoveries.last_backup_ns()
    if cause := _overdue(leader, "metadata", last_ns, config.backup_max_age):
        yield Alert("BACKUP_OLD", WARNING, cause, _CREATE)
    elif last_ns and config.backup_max_age != 0 and tables.recoveries.has_unsaved_move:
        cause = "a restore of the last metadata backup would not know that a volume has moved"
        yield Alert("BACKUP_OLD", WARNING, cause, _CREATE)
    value = tables.xattrs.get(ROOT, BACKUP_XATTR) or b""
    last_ns = int(value) if value.isdigit() and len(value) <= _TIME_DIGITS_MAX else 0
    if cause := _overdue(leader, "file data", last_ns, config.file_backup_max_age):
        yield Alert("FILE_BACKUP_OLD", WARNING, cause, _RUN)
    if config.file_backup_max_age != 0 and tables.xattrs.get(ROOT, FAILED_BACKUP_XATTR):
        yield Alert("FILE_BACKUP_FAILED", WARNING, "the last file backup has failed", _RUN)
    if tables.xattrs.get(ROOT, RESTORE_XATTR) is not None:
        remedy = "wait for `tidefs backup restore-files`, or repeat it"
        yield Alert("RESTORE_UNFINISHED", WARNING, "files are still to be restored", remedy)


def _overdue(leader: Leader, what: str, last_ns: int, configured_ms: int | None) -> str:
    max_age_ms = BACKUP_MAX_AGE_MS if configured_ms is None else configured_ms
    age_ms = (leader.ports.clock.wall_ns() - last_ns) // 10**6
    if not last_ns and configured_ms:
        return f"the {what} has never been backed up"
    if last_ns and 0 < max_age_ms < age_ms:
        return f"the last backup of the {what} is {age_ms / 3_600_000:,.1f} hours old"
    return ""


def recovery_hold(leader: Leader) -> Iterator[Alert]:
    """Report a recovery that the administrator has not accepted yet."""
    recovery = leader.state.tables.recoveries.last
    if recovery is not None and recovery.is_held:
        yield Alert(
            RECOVERY_HOLD,
            WARNING,
            "garbage collection is held since the metadata was recovered, and has found"
            f" {count(leader.maintenance.retained_chunks, 'chunk')} of no file so far",
            "check the files with `tidefs fsck SOURCE --read`, then run `tidefs backup accept"
            " SOURCE`",
        )


def former_members(leader: Leader) -> Iterator[Alert]:
    """Report the members of a replaced group that have come back."""
    recovery = leader.state.tables.recoveries.last
    hosts = {member.server: member.host for member in (recovery.fenced if recovery else ())}
    own = (address for address in leader.config.own_address.addresses if address.startswith("tcp:"))
    address = next(own, "HOST:PORT").removeprefix("tcp:")
    for server, (is_stopped, met_s) in sorted(leader.driver.former_members.items()):
        host = f" on {hosts[server]}" if hosts.get(server) else ""
        name = f"metaserver {server_name(ServerId(server))}{host}, of a replaced group,"
        if not is_stopped:
            cause = f"{name} runs, with a release that cannot be stopped remotely"
            yield Alert("FORMER_MEMBER", WARNING, cause, "stop its process permanently")
        elif trio.current_time() - met_s < FORMER_MEMBER_SHOWN_S:
            remedy = (
                f"run `tidefs cluster rejoin DIR {address}` with the cluster directory on its"
                " machine, unless that is done. If it runs from a configuration file instead,"
                f" disable its service, and add {address} to `metaservers` of the chunkservers"
            )
            yield Alert("FORMER_MEMBER", NOTICE, f"{name} came back, and was fenced", remedy)
