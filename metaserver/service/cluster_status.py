"""GetStatus and GetSpace: the cluster as its leader knows it, and its problems in words."""

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from ...fs.attributes import Kind
from ...fs.ids import ServerId, server_name
from ...fs.limits import MIB
from ...fs.messages.health import NOTICE
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.meta import GetSpace, ServerStatus, Space, Status
from ...fs.messages.volumes import Volume
from ...fs.ports.clock import elapsed_ns
from ...fs.process.quantities import format_size
from ..chunks.locations import Chunkserver
from ..chunks.placement import ROOM_PARTS
from ..state.quota_reads import free_bytes_of_owners, owner_notes
from ..state.snapshot_reads import live_inode_for
from ..state.snapshots.held_space import TOTAL
from . import draining
from .group_status import GroupView
from .health.checks import alerts
from .leader import Leader
from .member_status import MemberView

_SECOND_NS = 10**9
QUOTA_NEARLY_USED = 0.95
INCIDENTS_REMEMBERED = 100_000
INCIDENTS_TOLD = 20
"""In the status. One more sentence has the number of the others."""
REPORTED_FOR_NS = 600 * _SECOND_NS
"""How long damage that was repaired is still reported."""


class Incident(NamedTuple):
    """A bad block that a chunkserver has found."""

    at_ns: int
    handle: int
    server: int
    offset: int


class IncidentLog:
    """The last incidents, numbered from 1."""

    def __init__(self) -> None:
        self.number = 0
        """That of the last one."""
        self.reported = 0
        """The last one that was in the report of a check."""
        self._incidents: deque[Incident] = deque(maxlen=INCIDENTS_REMEMBERED)

    def note(self, incident: Incident) -> None:
        self.number += 1
        self._incidents.append(incident)

    def behind(self, number: int, most: int) -> list[Incident]:
        """Up to ``most`` of those that follow the one with this number."""
        start = max(0, len(self._incidents) - max(0, self.number - number))
        return list(islice(self._incidents, start, start + most))

    def recent(self, now_ns: int) -> list[Incident]:
        return [i for i in self._incidents if now_ns - i.at_ns < REPORTED_FOR_NS]


def space(leader: Leader, request: GetSpace) -> Space:
    """See ``GetSpace``. What is in the trash counts as free: it goes as soon as room is needed."""
    tables, trash = leader.state.tables, leader.state.tables.trash
    number = live_inode_for(leader.state, request.inode)
    volume = tables.volumes.without_trash(leader.state.volume_of(number))
    copies = max(1, leader.state.copies_in(volume.root))
    servers = leader.chunks.servers.all()
    total_bytes = sum(server.total_bytes for server in servers) // copies
    free_bytes = sum(server.free_bytes for server in servers if server.connected) // copies
    free_bytes = min(total_bytes, free_bytes + trash.stored_bytes())
    free_inodes, by_quota = -1, False
    if volume.bytes_max and not request.without_quotas:
        total_bytes = volume.bytes_max
        left_bytes = max(0, total_bytes - volume.stored_bytes)
        by_quota = left_bytes <= free_bytes
        free_bytes = min(free_bytes, left_bytes)
    if tables.quotas.limits_in(volume.root) and not request.without_quotas:
        inode = tables.inodes.require(number)
        if inode.kind is not Kind.FILE:
            by_quota = True
        elif (left := free_bytes_of_owners(tables, inode)) is not None and left <= free_bytes:
            free_bytes, by_quota = left, True
    if volume.inodes_max:
        free_inodes = max(0, volume.inodes_max - volume.inodes)
    grows_soon = request.was_refused and leader.trash.gives_room
    return Space(total_bytes, free_bytes, volume.inodes, free_inodes, by_quota, grows_soon)


def status(leader: Leader, view: MemberView, incidents: IncidentLog, *, limited: bool) -> Status:
    """For `tidefs status`. ``limited``: the access of the machine that asks is limited."""
    totals, trash = leader.state.totals, leader.state.tables.trash
    found = alerts(leader)
    return Status(
        cluster=totals.cluster,
        term=leader.term,
        applied_index=totals.applied_index,
        sessions=len(leader.state.sessions()),
        inodes=totals.inodes - trash.inodes(),
        stored_bytes=totals.stored_bytes - trash.stored_bytes(),
        replicas_wanted=totals.replicas,
        chunks=totals.chunks,
        chunks_missing_copies=leader.maintenance.summary.chunks,
        servers=_members(leader, view) + _servers(leader),
        problems=_problems(leader, view, incidents)
        + leader.snapshot_keeper.problems(with_paths=not limited)
        + [alert.sentence() for alert in found if alert.severity != NOTICE],
        locks_held=totals.locks_held,
        locks_waiting=totals.locks_waiting,
        notes=[*_notes(leader, view), *(one.sentence() for one in found if one.severity == NOTICE)],
        snapshot_bytes=leader.state.tables.history.space.of(TOTAL),
        trash_bytes=trash.stored_bytes(),
        alerts=found,
    )


def _notes(leader: Leader, view: MemberView) -> Iterator[str]:
    """What is worth knowing, and no problem."""
    for volume in leader.state.volumes():
        yield from _quota_notes(volume)
    yield from owner_notes(leader.state.tables, QUOTA_NEARLY_USED)
    if stored_bytes := leader.state.tables.trash.stored_bytes():
        yield f"deleted files take {format_size(stored_bytes)} in the trash, until room is needed"
    yield from draining.notes(leader)
    yield from leader.migration.notes()
    if note := view.storage_note():
        yield note


def _quota_notes(volume: Volume) -> Iterator[str]:
    """Notes that a quota is nearly used."""
    remedy = "delete something, or raise it with `tidefs volume set`"
    if volume.bytes_max and volume.stored_bytes >= volume.bytes_max * QUOTA_NEARLY_USED:
        used = f"{format_size(volume.stored_bytes)} of {format_size(volume.bytes_max)}"
        yield f"volume {volume.name} is nearly full, {used} are used: {remedy}"
    if volume.inodes_max and volume.inodes >= volume.inodes_max * QUOTA_NEARLY_USED:
        used = f"{volume.inodes:,} of {volume.inodes_max:,} files"
        yield f"volume {volume.name} is nearly full, it has {used}: {remedy}"


def _group(leader: Leader) -> GroupView:
    core, clock = leader.driver.core, leader.ports.clock
    return GroupView(
        server=leader.config.server,
        configuration=core.configuration,
        progress=core.progress(),
        last_index=core.next_index - 1,
        led_since_ns=leader.began_ns + clock.asleep_ns(),
        now_ns=elapsed_ns(clock),
        clocks=leader.driver.group_clock.clocks(core.configuration, leader.config.server),
    )


def _members(leader: Leader, view: MemberView) -> list[ServerStatus]:
    """The metaservers. Process and disk are known of this one only; the others report theirs."""
    disk, group = leader.ports.disk.space(), _group(leader)
    places = {place.server: place for place in view.configuration().places}
    found = []
    for server in group.members():
        place, own = places.get(server), server == group.server
        found.append(
            ServerStatus(
                role=METASERVER,
                server=server,
                host=place.host if place else "",
                addresses=list(place.addresses) if place else [],
                pid=view.pid if own else 0,
                state=group.state_of(server),
                total_bytes=disk.total_bytes if own else 0,
                free_bytes=disk.free_bytes if own else 0,
                chunks=0,
            )
        )
    return found


def _servers(leader: Leader) -> list[ServerStatus]:
    known = {server.server for server in leader.chunks.servers.all()}
    found = [
        ServerStatus(
            role=CHUNKSERVER,
            server=server.server,
            host=server.place.host,
            addresses=server.place.addresses,
            pid=server.pid if server.connected else 0,
            state="up" if server.connected else "down",
            total_bytes=server.total_bytes,
            free_bytes=server.free_bytes,
            chunks=len(server.replicas),
        )
        for server in leader.chunks.servers.all()
    ]
    found += [
        ServerStatus(
            role=record.role,
            server=record.server,
            host=record.host,
            addresses=record.addresses,
            pid=0,
            state="down",
            total_bytes=0,
            free_bytes=0,
            chunks=0,
        )
        for record in leader.state.servers()
        if record.role == CHUNKSERVER and record.server not in known
    ]
    return found


def _problems(leader: Leader, view: MemberView, incidents: IncidentLog) -> list[str]:
    now_ns, missing = leader.clock.now_ns(), leader.maintenance.summary
    problems = _group(leader).problems()
    for server in leader.chunks.servers.all():
        problems += _problems_of(server, now_ns)
    for record in leader.state.servers():
        if record.role == CHUNKSERVER and leader.chunks.servers.get(record.server) is None:
            since_s = (now_ns - leader.began_ns) // _SECOND_NS
            problems.append(
                f"{_name(record.server, record.host)} has not been heard of since this metaserver"
                f" began to lead {since_s} s ago"
            )
    if missing.chunks:
        problems.append(f"{missing.chunks} chunks have fewer copies than are wanted")
    if missing.without_any:
        problems.append(f"{missing.without_any} chunks have no copy on any server that is up")
    if missing.lost:
        files = ", ".join(map(str, missing.lost_in[:10])) + ", ..." * (len(missing.lost_in) > 10)
        problems.append(
            f"the bytes of {missing.lost} chunks are lost (files with inode {files}): all"
            " chunkservers are up and none has them. That happens when machines lose power before a"
            " file is synced. Write these files again, or delete them"
        )
    wanted = max(leader.state.copies_in(one.root) for one in leader.state.volumes())
    if len(leader.chunks.servers.up()) < wanted:
        problems.append(
            f"{len(leader.chunks.servers.up())} chunkservers are up, {wanted} copies are wanted"
        )
    if why := draining.obstacle(leader, []):
        problems.append(f"chunkservers that are to be emptied cannot be: {why}")
    # A chunk that cannot be repaired is read again and again, and its damage met each time.
    by_place = {(one.server, one.handle, one.offset): one for one in incidents.recent(now_ns)}
    recent = list(by_place.values())
    problems += [_damage(incident, leader) for incident in recent[:INCIDENTS_TOLD]]
    if len(recent) > INCIDENTS_TOLD:
        problems.append(f"{len(recent) - INCIDENTS_TOLD} more bad blocks were found")
    problems += leader.migration.problems()
    problems += [problem] if (problem := view.storage_problem()) else []
    if leader.driver.space is not None:
        room = leader.driver.space.room()
        if room.spare_bytes < room.reserve_bytes:
            problems.append(
                leader.driver.space.nearly_full
                if room.spare_bytes >= 0
                else leader.driver.space.sentence(-room.spare_bytes)
            )
    return problems


def _problems_of(server: Chunkserver, now_ns: int) -> list[str]:
    name = _name(server.server, server.place.host)
    if not server.connected:
        return [f"{name} is down since {(now_ns - server.down_since_ns) // _SECOND_NS} s"]
    if server.free_bytes < server.total_bytes // ROOM_PARTS:
        return [f"the disk of {name} is nearly full: {server.free_bytes // MIB} MiB are free"]
    return []


def _damage(incident: Incident, leader: Leader) -> str:
    server = leader.chunks.servers.get(incident.server)
    name = _name(incident.server, server.place.host if server else "")
    what = (
        f"a bad block on {name}, in chunk {incident.handle:016x} at offset {incident.offset}: it"
        " does not match its checksum and is not read"
    )
    still = server is not None and incident.handle in server.damaged
    return f"{what}, and there is no good copy yet" if still else f"{what}; it has been replaced"


def _name(server: int, host: str) -> str:
    return f"chunkserver {server_name(ServerId(server))}" + (f" on {host}" if host else "")
