"""Drains, exports and restores the client of one consistency mode."""

import logging
from collections.abc import Collection
from typing import NamedTuple

import trio

from ....fs.errors import Code, TideError
from ....fs.limits import FILE_CACHE_BYTES
from ...client import Client, Foundation, assemble, hold_tasks, new_meta
from ...coda.disconnected.phases import State
from ...coda.restart import inherit_cache
from ...fuse.served_mode import ServedMode
from ...modes import mode_named
from ...servers.deferred_tasks import DeferredTasks
from ...takeover_record import ClientRecord, MemberRecord
from ...vfs import takeover as vfs_takeover
from ...wholefile import adoption
from ...wholefile import takeover as whole_files_takeover
from ...wholefile.cache_dir import LockedDirectory
from ...wholefile.store import Containers, new_containers
from ...wholefile.whole_files import WholeFiles
from ..clients import Clients
from . import unsent

log = logging.getLogger(__name__)

CUT_OFF_POLL_S = 0.05

# --- in the predecessor


def is_offline(client: Client) -> bool:
    """Whether a client works without its servers."""
    parts = client.disconnection
    return parts is not None and parts.servers.state is State.DISCONNECTED


async def drain(client: Client) -> None:
    """Write back what only this process has, unless the client is cut off. Cancellation ends the
    wait, but not the write-back. Raises TideError."""
    if unsent.is_cut_off(client):
        return
    done = trio.Event()
    failures = []

    async def run() -> None:
        try:
            await vfs_takeover.drain(client.vfs.core)
        except TideError as error:
            failures.append(error)
        finally:
            done.set()

    client.tasks.start_soon(run)
    while not (done.is_set() or unsent.is_cut_off(client)):
        with trio.move_on_after(CUT_OFF_POLL_S):
            await done.wait()
    if failures:
        raise failures[0]


def lasting_obstacle(client: Client) -> str:
    """An obstacle that a pause would not remove; empty if there is none. It does not apply in a
    member cluster, which may be gone for good."""
    if is_offline(client):
        return ""  # a reintegration that was cut off continues as after a restart
    if unsent.is_cut_off(client):
        return unsent.obstacle(client)
    if not client.meta.is_linked:
        return f"the client is not connected ({client.meta.trouble})"
    if client.disconnection is not None and client.disconnection.sessions.are_open:
        return "an offline change is being sent"
    return ""


def obstacle(client: Client) -> str:
    """Why the state cannot be exported now, besides a lasting obstacle; empty if it can."""
    core = client.vfs.core
    contents = client.vfs.contents
    parts = client.disconnection
    is_cut_off = unsent.is_cut_off(client)
    if found := unsent.obstacle(client) if is_cut_off else vfs_takeover.obstacle(core):
        return found
    if client.meta.has_changes_in_flight and not is_cut_off:
        return "the servers have not answered a change"
    if parts is not None and parts.local.journal.is_syncing:
        return "the offline log is being synced"
    if isinstance(contents, WholeFiles):
        return whole_files_takeover.obstacle(core, contents, is_cut_off=is_cut_off)
    return ""


def export(client: Client, served: ServedMode, released: Collection[int]) -> ClientRecord:
    """The state of a client without obstacles. Raises TideError if the journal cannot be
    written. ``released``: see ``BlockedRequests``."""
    core = client.vfs.core
    contents = client.vfs.contents
    parts = client.disconnection
    offline = None if parts is None else parts.servers.succession.export()
    vfs = vfs_takeover.export(
        core, files=not served.is_immutable, directories=served.opens_directories
    )
    record = ClientRecord(
        core.mode.name, client.cluster, client.meta.export(), client.chunks.sequence, vfs
    )
    record.offline = offline
    record.ids = client.ids.ids
    if isinstance(contents, WholeFiles):
        record.store, record.whole_files = whole_files_takeover.export(core, contents)
    if unsent.is_cut_off(client):
        unsent.add_to(record, client, released)
    return record


def export_members(clients: Clients) -> list[MemberRecord]:
    """The member clusters of a mount."""
    return [
        MemberRecord(
            member.contact,
            member.route.access if member.clients else None,
            list(clients.counters.sessions_in(cluster)),
            member.entries,
            member.paths,
        )
        for cluster, member in clients.members.items()
    ]


# --- in the successor


async def inherit_members(clients: Clients, records: list[MemberRecord]) -> None:
    """Add or update member clusters. Raises TideError if their sessions could not continue."""
    for record in records:
        member = clients.member(record.contact)
        member.entries = record.entries
        member.paths = record.paths
        clients.counters.sessions_in(record.contact.cluster).extend(record.sessions)
        if record.access is not None and not member.route.addresses:
            await member.resolve()
        if record.access not in (None, member.route.access):
            raise TideError(
                Code.NOT_PERMITTED,
                f"this process has other credentials for the member cluster {record.contact.name}:"
                " use the stored identity of the running client, or unmount and mount again",
            )


class InheritedClient(NamedTuple):
    """A client that has touched neither the servers nor its cache directory."""

    client: Client
    containers: Containers | None
    deferred: DeferredTasks
    work: unsent.InheritedWork | None

    def open_journal(self) -> None:
        """Before the commit, open the offline journal without changing it. Raises TideError."""
        if self.client.disconnection is not None:
            self.client.disconnection.local.journal.open_unchanged()

    async def take_directory(self) -> None:
        """After the commit, begin to write to the cache directory. Only cleaning up can fail."""
        try:
            if self.client.disconnection is not None:
                await self.client.disconnection.local.journal.begin()
            if self.containers is not None:
                adoption.take_directory(self.containers)
        except TideError as error:
            log.warning("the cache directory is not cleaned up: %s", error)

    def start(self) -> None:
        """Resume the session, which ends its leases. The driver must be able to invalidate."""
        core = self.client.vfs.core
        core.kernel.invalidate_all(core.files.all_open())
        self.deferred.start_in(self.client.tasks)
        if self.work is not None:
            self.work.start()


async def inherit(
    clients: Clients, record: ClientRecord, member: str, directory: LockedDirectory | None
) -> InheritedClient:
    """Create and add the client of a record. ``member``: its cluster, as in ``Clients``."""
    ports, identity, options = clients.settings(mode_named(record.mode), member, directory)
    nursery = clients.nursery
    counters = clients.counters
    meta = new_meta(ports, identity, options, counters)
    deferred = DeferredTasks()
    meta.inherit(record.link)
    deferred.start_soon(meta.run)
    local = None
    containers = None
    capacity_bytes = options.cache_bytes or FILE_CACHE_BYTES
    if record.store is not None and options.mode.disconnects:
        local, containers = await inherit_cache(ports, capacity_bytes, record.store)
    elif record.store is not None:
        containers = new_containers(ports.disk, capacity_bytes, None)
        adoption.inherit(containers, record.store)
    tasks: trio.Nursery = await nursery.start(hold_tasks)
    foundation = Foundation(
        meta,
        record.cluster,
        local,
        containers,
        tasks,
        clients.salvage[member],
        clients.disk_cache,
        clients.journals,
    )
    client = assemble(ports, identity, options, foundation, deferred, inherited=record.offline)
    client.chunks.sequence = record.write_sequence
    client.ids.ids = record.ids
    deferred.start_soon(client.ids.run)
    reopen: vfs_takeover.Reopen = vfs_takeover.reopen_paged
    if isinstance(client.vfs.contents, WholeFiles) and record.whole_files is not None:
        reopen = whole_files_takeover.inherit(client.vfs.contents, record.whole_files)
    vfs_takeover.inherit(client.vfs.core, record.vfs, reopen)
    if client.disconnection is not None and record.offline is not None:
        client.disconnection.servers.succession.inherit_locks(record.offline)
    clients.add(client, member, directory)
    work = None
    if record.unsent is not None:
        work = unsent.InheritedWork(client, record.unsent, clients.salvage[member])
    return InheritedClient(client, containers, deferred, work)
