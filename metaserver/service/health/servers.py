"""Health checks of the servers: availability, addresses, disks, internal errors, maintenance."""

from collections.abc import Iterator

from ....fs.ids import ServerId, server_name
from ....fs.internal_errors import internal_errors
from ....fs.messages.disks import DiskState, DiskStatus
from ....fs.messages.health import FREE_INODES, NOTICE, WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.process.quantities import count, format_size
from ...chunks.chunk_manager import format_address
from ...chunks.locations import Chunkserver
from ...chunks.reverted import REVERTED
from ...replication.clocks import SKEW_MAX_NS, ahead_or_behind, format_time_span
from .. import chunkservers
from ..group_status import SET_CLOCK
from ..leader import Leader
from ..replica_count import highest_count
from ..server_list import all_servers, group_of, live_addresses, server_title


def check_metaservers(leader: Leader) -> Iterator[Alert]:
    """The findings about the metaservers."""
    yield from group_of(leader).alerts()
    for cause in leader.view.duplicates():
        remedy = "stop the process whose directory is the copy; a new member needs its own id"
        yield Alert("DUPLICATE_ID", WARNING, cause, remedy)
    if cause := leader.view.storage_problem():
        remedy = "free space on the leader's disk, or repair the disk"
        yield Alert("CHECKPOINT_FAILED", WARNING, cause, remedy)


_SECOND_NS = 10**9
_REVERT_SHOWN_NS = 24 * 3_600 * _SECOND_NS
_START = (
    "start it; if it is lost permanently, run `tidefs disk adopt` for its intact disks, and then"
    " `tidefs chunkserver remove`"
)
_RESTORE = (
    "put their newest data back, and restart the servers and mounts. If it is lost, run `tidefs"
    " backup create SOURCE FILE`, stop the metaservers, move their data directories away, and run"
    " `tidefs backup restore`"
)


def check_chunkservers(leader: Leader) -> Iterator[Alert]:
    """The findings about the chunkservers."""
    if witnesses := leader.reverted_servers.witnesses:
        name = server_title(CHUNKSERVER, min(witnesses), "")
        if leader.reverted_servers.is_confirmed:
            cause = (
                f"{REVERTED}: {name} knows a later state. No chunkserver is"
                " used, so the newer chunks stay"
            )
            yield Alert("METASERVER_REVERTED", WARNING, cause, _RESTORE)
            return
        cause = f"{name} is not used, because it alone knows a later state than the metaservers"
        remedy = (
            f"if {REVERTED}, {_RESTORE}. Otherwise stop that chunkserver, delete the files `logged`"
            " and `term` from its disks, and start it"
        )
        yield Alert("METASERVER_REVERTED", WARNING, cause, remedy)
    yield from _availability(leader)
    yield from _reverts(leader)
    yield from _duplicates(leader)
    yield from _clocks(leader)
    if why := chunkservers.obstacle(leader, []):
        yield Alert(
            "DRAIN_BLOCKED",
            WARNING,
            f"chunkservers cannot be drained: {why}",
            "remove that obstacle, or run `tidefs chunkserver drain --undo`",
        )


def down_chunkservers(leader: Leader) -> dict[int, str]:
    """By id, a sentence about each chunkserver that is down."""
    servers = leader.chunkservers
    now_ns = leader.clock.now_ns()
    found = {
        known.server: f"{server_title(CHUNKSERVER, known.server, known.address.host)} is down for"
        f" {(now_ns - known.down_since_ns) // _SECOND_NS} s"
        for known in servers.all()
        if not known.connected
    }
    for record in leader.state.chunkservers().values():
        if servers.get(record.server) is None:
            found[record.server] = (
                f"{server_title(CHUNKSERVER, record.server, record.host)} has not registered"
                " since this metaserver began to lead"
                f" {(now_ns - leader.began_ns) // _SECOND_NS} s ago"
            )
    return found


def _availability(leader: Leader) -> Iterator[Alert]:
    down = down_chunkservers(leader)
    planned = leader.windows.remaining_ms()
    for server, cause in down.items():
        if server in leader.reverted_servers.remaining():
            continue
        severity, remedy = (NOTICE, "") if server in planned else (WARNING, _START)
        yield Alert("CHUNKSERVER_DOWN", severity, cause, remedy, (server,))
    wanted = highest_count(leader.state)
    up = len(leader.chunkservers.up())
    can_write = up >= min(wanted, leader.config.replicas_min)
    if not can_write or up + len(down.keys() & planned) < wanted:
        servers = count(up, "chunkserver is", "chunkservers are")
        replicas = count(wanted, "replica is wanted", "replicas are wanted")
        cause = f"{servers} up, {replicas}"
        if not can_write:
            cause += (
                ", and writes wait (`rm` or `mv` of a file that a program is writing blocks its"
                " directory on that mount, until the program is killed)"
            )
        remedy = "start or add chunkservers, or lower the replica count"
        yield Alert("TOO_FEW_CHUNKSERVERS", WARNING, cause, remedy)


def _reverts(leader: Leader) -> Iterator[Alert]:
    remaining = leader.reverted_servers.remaining()
    now_ns = leader.driver.group_clock.wall_ns()
    for server, known in leader.state.chunkservers().items():
        cause = f"{server_title(CHUNKSERVER, server, known.host)} has gone back in time"
        record = leader.state.tables.servers.generation(server)
        if server in remaining:
            cause += f", and is down until its replicas are verified ({remaining[server]:,} left)"
            remedy = (
                "wait; that needs the other chunkservers and their disks, so start them, or remove"
                " those that are lost"
            )
        elif record.unverified and now_ns - record.reverted_ns < _REVERT_SHOWN_NS:
            cause += f", and {record.unverified:,} of its replicas had no other to compare with"
            remedy = (
                "restore the files that were written after the image of its disk was made; or, if"
                " it has lost its journal without a clean stop, those that were being written"
            )
        else:
            continue
        yield Alert("CHUNKSERVER_REVERTED", WARNING, cause, remedy)
    if any(map(leader.state.chunk, leader.reverted_servers.divergent)):
        cause = "fsck has found replicas of one chunk that differ, so reads may return old data"
        remedy = "follow the report of `tidefs fsck --read`, and run that command again"
        yield Alert("REPLICAS_DIFFER", WARNING, cause, remedy)


def _duplicates(leader: Leader) -> Iterator[Alert]:
    for address in leader.chunks.duplicates():
        known = leader.chunkservers.get(address.server)
        assert known is not None, "a duplicate is refused in favour of a known server"
        yield Alert(
            "DUPLICATE_ID",
            WARNING,
            f"two processes have the id of {server_title(CHUNKSERVER, address.server, '')}; the one"
            f" {format_address(known.address)} is accepted, the one {format_address(address)} is"
            " refused",
            "stop the copy, and give it a new id and an empty data directory",
        )


def _clocks(leader: Leader) -> Iterator[Alert]:
    if group_of(leader).clocks_disagree:
        return  # there is no reference time
    for server in leader.chunkservers.up():
        if abs(server.clock_error_ns) > SKEW_MAX_NS:
            name = server_title(CHUNKSERVER, server.server, server.address.host)
            skew = ahead_or_behind(server.clock_error_ns)
            cause = f"the clock of {name} is {skew} the metaservers'"
            yield Alert("CLOCK_SKEW", WARNING, cause, SET_CLOCK)


_REMEDY = (
    "if the address of its machine has changed, run `tidefs cluster readdress DIR NEW_ADDRESS` on"
    " that machine; otherwise check the firewall and the routes"
)


def check_addresses(leader: Leader) -> Iterator[Alert]:
    """One finding for each server that fails the leader's probes."""
    members = group_of(leader).members()
    planned = leader.windows.remaining_ms()
    for target in live_addresses(leader):
        if why := leader.reachability.failure_of(target):
            role = METASERVER if target.server in members else CHUNKSERVER
            name = server_title(role, target.server, target.host)
            cause = f"{name} runs, but cannot be reached at its recorded address ({why})"
            severity = NOTICE if target.server in planned else WARNING
            yield Alert("ADDRESS_UNREACHABLE", severity, cause, _REMEDY)


NEARLY_FULL_PARTS = 20
"""A disk is nearly full when less than 1/NEARLY_FULL_PARTS of it is free."""


def check_disks(leader: Leader) -> Iterator[Alert]:
    """The findings about the disks of chunkservers."""
    for server in leader.chunkservers.up():
        if server.lacks_inodes and not server.disks:
            name = server_title(CHUNKSERVER, server.server, server.address.host)
            yield _inodes_low(f"the disk of {name}")
        for disk in server.disks:
            yield from _of_disk(server, disk)


def _inodes_low(subject: str) -> Alert:
    cause = f"{subject} has too few free inodes, and gets no new replicas"
    return Alert("INODES_LOW", WARNING, cause, FREE_INODES)


def _of_disk(server: Chunkserver, disk: DiskStatus) -> Iterator[Alert]:
    name = server_name(ServerId(server.server))
    subject = (
        f"on {server.address.host or 'an unnamed host'}, disk {disk.path} of chunkserver {name}"
    )
    arguments = f"SOURCE {name} {disk.path}"
    if disk.lacks_inodes:
        yield _inodes_low(subject)
    if disk.state == DiskState.FAILED:
        yield Alert(
            "DISK_FAILED",
            WARNING,
            f"{subject} has failed ({disk.cause})",
            f"repair or mount it and run `tidefs disk add {arguments}`, or abandon it with"
            f" `tidefs disk remove {arguments}`",
        )
    elif disk.state == DiskState.DRAINING and disk.cause:
        yield Alert(
            "DISK_DRAIN_STALLED",
            WARNING,
            f"{subject} cannot be drained ({disk.cause})",
            f"add a disk, or end the drain with `tidefs disk drain {arguments} --undo`",
        )
    elif disk.state == DiskState.DRAINING and disk.chunks:
        cause = f"{subject} is draining, with {disk.chunks:,} replicas left"
        yield Alert("DISK_DRAINING", NOTICE, cause, "")
    elif disk.state == DiskState.DRAINING:
        remedy = f"remove it with `tidefs disk remove {arguments}`"
        yield Alert("DISK_DRAINING", NOTICE, f"{subject} is drained", remedy)
    elif disk.free_bytes < disk.total_bytes // NEARLY_FULL_PARTS:
        yield Alert(
            "DISK_NEARLY_FULL",
            WARNING,
            f"{subject} has {format_size(disk.free_bytes)} of {format_size(disk.total_bytes)} free",
            "delete files, or add a disk with `tidefs disk add`",
        )


def check_internal_errors(leader: Leader) -> Iterator[Alert]:
    """One finding for each process that has had an internal error."""
    of_members = {**leader.driver.member_errors, leader.config.server: internal_errors()}
    for member in leader.driver.core.configuration.places:
        if errors := of_members.get(member.server):
            yield errors.alert(server_title(METASERVER, member.server, member.host))
    for server in leader.chunkservers.up():
        if errors := server.internal_errors:
            yield errors.alert(server_title(CHUNKSERVER, server.server, server.address.host))
    of_clients = {  # a mount has a session for each of its modes
        (session.host, session.pid): errors
        for session in leader.state.sessions()
        if (errors := leader.sessions.internal_errors_of(session.session))
    }
    for (host, pid), errors in of_clients.items():
        yield errors.alert_of_client(host, pid)


def check_maintenance(leader: Leader) -> Iterator[Alert]:
    """One notice for each server in maintenance."""
    remaining_ms = leader.windows.remaining_ms()
    for server in all_servers(leader) if remaining_ms else ():
        if left_ms := remaining_ms.get(server.server):
            name = server_title(server.role, server.server, server.host)
            cause = f"{name} is in maintenance for another {format_time_span(left_ms * 10**6)}"
            yield Alert("MAINTENANCE", NOTICE, cause, "`tidefs maintenance stop` ends it earlier")
