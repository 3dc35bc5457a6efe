"""The chunkservers as the leader knows them: which are up, with how much room, and their replicas.

In memory only: chunkservers report it when they register, and whenever it changes (GFS section
2.6.2). Pure: every call is given the time.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from ...fs.labels import value_of
from ...fs.limits import CHUNK_BYTES, FRAME_PAYLOAD_MAX_BYTES
from ...fs.messages.chunk import ChunkReport
from ...fs.messages.disks import FAILED, OK, DiskStatus
from ...fs.messages.places import ServerPlace
from .domains import Site
from .handle_sets import HandleSet
from .replica_table import HeldReplicas, Replica, ReplicaTable

__all__ = ["Chunkserver", "Chunkservers", "Damage", "Replica"]


class Damage(NamedTuple):
    """A block that does not match its checksum."""

    version: int
    offset: int


class Chunkserver:
    """One chunkserver since this leader first heard of it."""

    def __init__(self, place: ServerPlace, table: ReplicaTable) -> None:
        self.place = place
        self.labels: Collection[str] = ()
        self.domain = ""
        """What it may fail together with; empty: that is not known."""
        self.draining = False
        """Whether all its replicas are to be moved to others."""
        self.forgotten = False
        """Whether it is gone for good. An answer of it may still come."""
        self.pid = 0
        self.total_bytes = 0
        self.free_bytes = 0
        self.disks: Sequence[DiskStatus] = ()
        """As last reported. Empty: it has never had a second disk."""
        self.has_reported_disks = False
        """Since it registered."""
        self.on_way_bytes = 0
        """What moves that are not over bring here, less what they take away."""
        self.clock_error_ns = 0
        """How far its time of day is ahead of the metaservers'; 0 if it does not report it."""
        self.connected = False
        self.heard_ns = 0
        self.down_since_ns = 0
        self.replicas = HeldReplicas(table)
        self.damaged: dict[int, Damage] = {}
        self.reported = False
        """Whether the list of its chunks was complete at least once."""
        self._reported: HandleSet | None = None
        """Handles that were reported since it registered; None when the list is complete."""
        self.is_reporting = False
        """Whether a part of its list, and not the last one, has come in since ``silent`` looked."""

    @property
    def server(self) -> int:
        return self.place.server

    @property
    def site(self) -> Site:
        return Site(self.domain, self.place.host)

    @property
    def use(self) -> float:
        """The part of its space that is used when all moves are over."""
        free_bytes = self.free_bytes - self.on_way_bytes
        return 1 - free_bytes / self.total_bytes if self.total_bytes else 1.0

    @property
    def is_listing(self) -> bool:
        """Whether it may hold chunks that it has not reported yet."""
        return self._reported is not None

    @property
    def has_failed_disk(self) -> bool:
        """Whether a disk that is out of service may hold replicas."""
        return any(disk.state == FAILED and disk.id for disk in self.disks)

    @property
    def is_short_of_space(self) -> bool:
        """Whether a disk is full, and its chunks may fit on no other disk of this server."""
        free = [disk.free_bytes for disk in self.disks if disk.state == OK]
        return max(free, default=0) < 2 * CHUNK_BYTES and any(
            disk.chunks and disk.free_bytes < FRAME_PAYLOAD_MAX_BYTES for disk in self.disks
        )

    def may_hold(self, handle: int) -> bool:
        """Whether nothing is known yet of this chunk on this server."""
        return (
            self._reported is not None
            and handle not in self._reported
            and handle not in self.replicas
        )

    def begin_report(self) -> None:
        self._reported = HandleSet()

    def told_of(self, handle: int) -> None:
        """It is known whether the server holds this chunk."""
        if self._reported is not None:
            self._reported.add(handle)

    def told_of_all(self, handles: HandleSet) -> None:
        """It is known whether the server holds these chunks."""
        if self._reported is not None:
            self._reported.update(handles)

    def end_report(self) -> HandleSet:
        """The list is complete; the handles that the server does not have any more."""
        if self._reported is None:
            return HandleSet()
        gone = self.replicas.handles - self._reported
        self._reported = None
        self.reported = True
        return gone


class Chunkservers:
    """All chunkservers, and for each chunk those that hold it."""

    def __init__(self, dead_ns: int, domain_label: str = "") -> None:
        """``dead_ns``: a server that is silent for longer is down, connected or not.
        ``domain_label``: servers with the same value of it are in one failure domain."""
        self._dead_ns = dead_ns
        self._domain_label = domain_label
        self._servers: dict[int, Chunkserver] = {}
        self._draining: frozenset[int] = frozenset()
        self.in_maintenance: frozenset[int] = frozenset()
        """The chunkservers in maintenance, also those that this leader has not heard from."""
        self._table = ReplicaTable()
        self.changed = HandleSet()
        """Chunks that may have too few or too many copies since somebody looked at them."""

    # --- what they report --------------------------------------------------------------------

    def register(
        self,
        place: ServerPlace,
        pid: int,
        total_bytes: int,
        free_bytes: int,
        now_ns: int,
        labels: Collection[str] = (),
    ) -> None:
        """It is up, and will report its chunks. Until it has, the old list counts.

        Damage is forgotten: it may be repaired by now, or will be found again.
        """
        server = self._servers.get(place.server)
        if server is None:
            server = self._servers[place.server] = Chunkserver(place, self._table)
        server.place = place
        server.labels = labels
        server.domain = value_of(labels, self._domain_label)
        server.draining = place.server in self._draining
        server.forgotten = False
        server.pid = pid
        server.clock_error_ns = 0
        server.connected = True
        server.damaged.clear()
        server.has_reported_disks = False
        server.begin_report()
        self.changed.update(server.replicas.handles)
        self.heartbeat(place.server, total_bytes, free_bytes, now_ns)

    def heartbeat(self, server: int, total_bytes: int, free_bytes: int, now_ns: int) -> None:
        found = self._servers[server]
        found.total_bytes, found.free_bytes = total_bytes, free_bytes
        found.heard_ns = now_ns

    def set_disks(self, server: int, disks: Sequence[DiskStatus]) -> bool:
        """The state of its disks; whether ``has_failed_disk`` has changed."""
        found = self._servers[server]
        before = found.has_failed_disk
        found.disks, found.has_reported_disks = disks, True
        return found.has_failed_disk != before

    def report(self, server: int, reports: Iterable[ChunkReport], *, last: bool) -> None:
        """A part of the list of all its chunks."""
        found = self._servers[server]
        found.is_reporting = not last
        held = found.replicas
        usual, others = self._table.add_usual(server, reports, held.unusual)
        self.changed.update(usual - held.handles)
        held.handles.update(usual)
        found.told_of_all(usual)
        for report in others:
            self.holds(server, report.handle, Replica(report.version, report.clean))
        if last:
            if not found.has_reported_disks:
                found.disks = ()
            self.drops_all(server, found.end_report())

    def disconnected(self, server: int, now_ns: int) -> None:
        found = self._servers[server]
        found.connected = False
        found.down_since_ns = now_ns
        self.changed.update(found.replicas.handles)

    def silent(self, now_ns: int) -> list[int]:
        """Connected, but not heard of for too long."""
        for server in self._servers.values():
            if server.is_reporting:
                server.is_reporting, server.heard_ns = False, now_ns
        return [
            server.server
            for server in self._servers.values()
            if server.connected and now_ns - server.heard_ns > self._dead_ns
        ]

    def holds(self, server: int, handle: int, replica: Replica) -> None:
        """The server has this replica now."""
        found = self._servers[server]
        found.told_of(handle)
        held, holders = found.replicas, self._table.holders(handle)
        if held.get(handle) == replica:
            return
        self.changed.add(handle)
        if server not in holders:
            held.handles.add(handle)
            holders = tuple(sorted((*holders, server)))
        others = [self._servers[other].replicas for other in holders if other != server]
        version = self._table.version(handle) if others else 0
        if replica.version > version:
            # The others most probably follow: a grant raises the version of all.
            for other in others:
                other.unusual.setdefault(handle, Replica(version, clean=True))
            version = replica.version
        if replica == (version, True):
            held.unusual.pop(handle, None)
        else:
            held.unusual[handle] = replica
        self._table.put(handle, version, holders)

    def drops(self, server: int, handle: int) -> None:
        """The server has no replica of this chunk any more."""
        self.drops_all(server, (handle,))

    def drops_all(self, server: int, handles: Iterable[int]) -> None:
        """The server has no replicas of these chunks any more."""
        found, told_of = self._servers[server], HandleSet(handles)
        held = found.replicas
        found.told_of_all(told_of)
        gone = told_of - (told_of - held.handles)
        self._table.remove(server, gone)
        held.handles.subtract(gone)
        self.changed.update(gone)
        for records in (held.unusual, found.damaged):
            if records:
                for handle in gone:
                    records.pop(handle, None)

    def damaged(self, server: int, handle: int, damage: Damage) -> None:
        """Its replica has a bad block, and does not count until it is replaced."""
        found = self._servers[server]
        if handle in found.replicas:
            found.damaged[handle] = damage
            self.changed.add(handle)

    def drain(self, servers: Iterable[int]) -> None:
        """All replicas of these servers, and of no others, are to be moved away."""
        self._draining = frozenset(servers)
        for server in self._servers.values():
            if server.draining != (server.server in self._draining):
                server.draining = not server.draining
                self.changed.update(server.replicas.handles)

    def forget(self, server: int) -> None:
        """It is gone for good, with its replicas."""
        found = self._servers.get(server)
        if found is not None:
            found.forgotten = True
            self.drops_all(server, list(found.replicas.handles))

    # --- what is known -----------------------------------------------------------------------

    def all(self) -> list[Chunkserver]:
        """By server id, up or down."""
        known = [self._servers[server] for server in sorted(self._servers)]
        return [server for server in known if not server.forgotten]

    def get(self, server: int) -> Chunkserver | None:
        return self._servers.get(server)

    def is_up(self, server: int) -> bool:
        found = self._servers.get(server)
        return found is not None and found.connected

    def up(self) -> list[Chunkserver]:
        """Those that are up, by server id."""
        return [server for server in self.all() if server.connected]

    def staying(self) -> list[Chunkserver]:
        """Those that are up and may get new replicas, by server id."""
        return [server for server in self.up() if not server.draining]

    def listing(self) -> list[Chunkserver]:
        """Those that have not reported all they hold, up or down."""
        return [server for server in self.all() if server.is_listing]

    def have_reported(self, servers: Iterable[int]) -> bool:
        """Whether all of these are up and have reported what they hold."""
        return all(
            (found := self._servers.get(server)) is not None and found.connected and found.reported
            for server in servers
        )

    def holders(self, handle: int) -> list[Chunkserver]:
        """The servers with a replica of any version, up or down, by server id."""
        return [self._servers[server] for server in self._table.holders(handle)]

    def held_by_each(self, handles: Iterable[int]) -> dict[int, list[int]]:
        """By server that is up: those of the chunks of which it has a replica."""
        together: dict[tuple[int, ...], list[int]] = {}
        for handle in handles:
            together.setdefault(self._table.holders(handle), []).append(handle)
        found: dict[int, list[int]] = {}
        for holders, some in together.items():
            for server in holders:
                if self._servers[server].connected:
                    found.setdefault(server, []).extend(some)
        return found

    def has_all_copies(self, handle: int, version_min: int, wanted: int) -> bool:
        """Whether exactly so many servers have a replica, which are up, and all of them good. A
        quick look: False does not mean much."""
        holders = self._table.holders(handle)
        if len(holders) != wanted or self._table.version(handle) < version_min:
            return False
        for server in holders:
            found = self._servers[server]
            if not found.connected or handle in found.replicas.unusual or handle in found.damaged:
                return False
        return True

    def good(self, handle: int, version_min: int) -> list[Chunkserver]:
        """The servers that are up and have a replica of at least that version, by server id.

        Damaged or unclean replicas count only while no better one is up: most blocks of a damaged
        one are right, and the chunkserver checks each of them.
        """
        current = [
            server
            for server in self.holders(handle)
            if server.connected and server.replicas[handle].version >= version_min
        ]
        whole = [server for server in current if handle not in server.damaged]
        clean = [server for server in whole if server.replicas[handle].clean]
        return clean or whole or current

    def whole(self, handle: int, version_min: int) -> list[Chunkserver]:
        """The servers that are up and have a clean, undamaged replica of at least that version."""
        return [
            server
            for server in self.holders(handle)
            if server.connected
            and handle not in server.damaged
            and server.replicas[handle].version >= version_min
            and server.replicas[handle].clean
        ]
