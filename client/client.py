"""Assembles a client without a FUSE driver (session, server clients, vfs) on the given ports."""

# NamedTuple evaluates the annotations of its fields, which would import ``persistent`` at once.
from __future__ import annotations

import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from ..fs.discovery.members import Readdress
from ..fs.discovery.members_file import MembersFile
from ..fs.errors import Code, TideError
from ..fs.imports import on_demand
from ..fs.limits import (
    ATIME_UNMOUNT_TIMEOUT_MS,
    CACHE_BYTES,
    FILE_CACHE_BYTES,
    JOURNAL_REPLAY_WAIT_MS,
    MOUNT_CONNECT_TIMEOUT_MS,
)
from ..fs.messages.hello import ANY_CLUSTER
from ..fs.ports import Ports
from ..fs.ports.disk import Disk, NoDescriptorError
from .feed.closes import FeedLink
from .ids.follower import IdFollower
from .journal.client_journals import ClientJournals
from .journal.directory import JournalFiles
from .journal.entries import Author
from .journal.writer import JournalWriter
from .modes import Mode, mode_named
from .options import OFFLINE_AFTER_MS, AccessTimes, AppendTime, MountOptions
from .salvage.changes import NoSalvage
from .salvage.store import EntrySource, SalvageStore, StoredSalvage
from .servers.chunks.client import ChunkClient
from .servers.connection_pool import Connections
from .servers.counters import Counters
from .servers.deferred_tasks import Starter
from .servers.disk_cache import DiskCache
from .servers.known_history import KnownHistory
from .servers.leader_link import SessionOwner
from .servers.metaserver import MetaClient
from .servers.open_gate import OpenGate
from .takeover_record import OfflineRecord
from .vfs import clone_relay
from .vfs.core import Core, Environment
from .vfs.emulation import NoEmulation
from .vfs.paged_files import PagedFiles
from .vfs.vfs import Vfs

if TYPE_CHECKING:
    from . import persistent
    from .coda.disconnected import connectivity, phases
    from .journal.recovery import OfflineFacts
else:
    persistent = on_demand(".persistent", __package__)
    connectivity = on_demand(".coda.disconnected.connectivity", __package__)
    phases = on_demand(".coda.disconnected.phases", __package__)


log = logging.getLogger(__name__)

REINTEGRATION_MODE = "nfs"
"""The consistency mode of the reintegration session, which sends the offline log."""
REPLAY_MODE = "strict"
"""That of the session which sends the journal of an earlier mount."""


class Identity(NamedTuple):
    """The addresses of the servers, and how this client identifies itself to them."""

    addresses: Sequence[str]
    """The metaserver addresses: ``unix:/path`` or ``tcp:host:port``."""
    host: str
    """The host name. Replicas on the same host are preferred."""
    pid: int
    readdress: Readdress | None = None
    """Returns the current ``addresses``, if they can change."""
    memory: MembersFile | None = None
    """The member addresses that this machine has stored."""
    cluster: str = ANY_CLUSTER
    """The only cluster that the client accepts."""
    client: int = 0
    """From ``new_client_number``, if several clients serve one mount. They are then no rivals."""
    descriptors_max: int | None = None
    """RLIMIT_NOFILE of the process; None: no limit."""
    is_passive: bool = False
    """Whether the client can never write. The kernel does not report a ``remount,rw``, so the
    option ``ro`` does not suffice."""
    mount_point: str = ""
    """For reports about its journal."""


class WriteBackState(NamedTuple):
    """The write-back state of a client. ``waits_for`` describes the servers that are busy with a
    request or unreachable; it is empty if there are none."""

    unwritten_bytes: int
    waits_for: str


class Disconnection(NamedTuple):
    """The components of a client in a mode that can work offline."""

    local: persistent.Local
    servers: persistent.DisconnectableServers
    containers: persistent.Containers
    reintegration: persistent.Reintegration
    hoard: persistent.Hoard
    overview: persistent.Overview
    guarded: persistent.Guarded
    sessions: ReintegrationSessions

    def order(self, order: connectivity.Order) -> None:
        """Apply a connectivity order. Later mounts follow it too, once the journal is committed."""
        self.local.store_order(order)
        self.servers.connectivity.order = order
        self.servers.connectivity.is_flushing = False
        self.reintegration.pauses.causes.resume()
        self.servers.connection.decide()


class Foundation(NamedTuple):
    """What a client opens or inherits before its other components are created. ``tasks`` stays open
    until the client is closed."""

    meta: MetaClient
    cluster: str
    local: persistent.Local | None
    containers: persistent.Containers | None
    tasks: trio.Nursery
    salvage: SalvageStore | None
    disk_cache: DiskCache | None
    journals: Disk | None = None


class Client:
    """A running client, created by ``open_client``."""

    def __init__(
        self,
        foundation: Foundation,
        connections: Connections,
        chunks: ChunkClient,
        vfs: Vfs,
        disconnection: Disconnection | None,
        journaling: ClientJournals | None,
        ids: IdFollower,
    ) -> None:
        self.ids = ids
        self.journals = journaling
        self.disconnection = disconnection
        self.meta = foundation.meta
        self.cluster = foundation.cluster
        """The id of the cluster, which is that of the cache if no server has answered."""
        self.vfs = vfs
        self._connections = connections
        self.chunks = chunks
        self.tasks = foundation.tasks
        self._salvage = foundation.salvage
        self._disk_cache = foundation.disk_cache

    @property
    def trouble(self) -> str:
        """Which servers do not respond or defer requests, and why. Empty if there are none."""
        return "; ".join(filter(None, (self.meta.trouble, self._connections.trouble)))

    @property
    def is_transferring(self) -> bool:
        """Whether a request to a chunkserver is in flight."""
        return bool(self._connections.busy)

    @property
    def lacks_space(self) -> bool:
        """Whether written data waits for free space on the chunkservers."""
        errors = self.vfs.core.changes.parked.values()
        return any(error.code is Code.NO_SPACE for error in errors)

    @property
    def write_back_state(self) -> WriteBackState:
        """The current write-back state."""
        space = ""
        if self.lacks_space:
            space = "free space on the chunkservers: delete files or add a disk"
        waits_for = self.trouble or space or ", ".join(self._connections.busy)
        return WriteBackState(self.vfs.unwritten_bytes, waits_for)

    async def follow_ids(self) -> None:
        """Get the id map, and keep it current. Stops the client if that fails with a TideError."""
        try:
            await self.ids.start(MOUNT_CONNECT_TIMEOUT_MS)
        except BaseException:
            await self.stop()
            raise
        self.tasks.start_soon(self.ids.run)

    async def send_left_journals(self) -> None:
        """Send what earlier mounts have left, so that programs find it. After a while, or without
        servers, that continues in the background."""
        journals = self.journals
        done = None if journals is None else journals.send_parked(journals.send_left())
        if done is not None and self.meta.is_linked:
            with trio.move_on_after(JOURNAL_REPLAY_WAIT_MS / 1000):
                await done.wait()

    async def close(self) -> None:
        """Write everything back, end the session, and stop all tasks.

        A hard mount waits for the servers indefinitely. In a mode that can work offline, changes
        may remain on this machine. Raises the first TideError of the write-back, but stops
        everything regardless. A failure to save lost changes takes precedence.
        """
        try:
            await self._close()
        except TideError:
            self._check_saved()
            raise
        self._check_saved()

    def _check_saved(self) -> None:
        if self._salvage is not None and self._salvage.failure:
            detail = self._salvage.failure
            if self.journals is not None and self.journals.own.unsaved:
                detail += ". The journal retains the buffered ones: free space, and mount again"
            raise TideError(Code.DEVICE_ERROR, detail)

    async def _close(self) -> None:
        if self._salvage is not None:
            self._salvage.save_again(self.tasks)
        try:
            await self.vfs.close()
            if self.disconnection is not None:
                # If the next mount starts offline, it knows only what is in the journal.
                await self.disconnection.local.journal.sync()
                if self.journals is not None and not self.vfs.core.changes.count:
                    self.journals.own.sent()
        finally:
            await self.stop()

    async def stop(self) -> None:
        """End the session and all tasks, and send nothing more."""
        try:
            with trio.CancelScope(shield=True):
                await self._close_journal()
        finally:
            # Also after a cancellation: an unclosed session keeps its locks until it expires, and
            # the changes that are being saved have no other copy.
            with trio.CancelScope(shield=True):
                await self.meta.close()
                if self._salvage is not None:
                    await self._salvage.wait_saved()
                if self._disk_cache is not None:
                    await self._disk_cache.flush()
            self._connections.close()
            self.chunks.close()
            self.tasks.cancel_scope.cancel()

    async def _close_journal(self) -> None:
        if self._salvage is not None:  # the outcome decides what the journal retains
            await self._salvage.wait_saved()
        try:
            is_removed = self.journals is not None and await self.journals.own.close()
        except TideError as error:
            log.warning("the journal cannot be closed: %s", error)
            return
        if is_removed and self.meta.is_linked:  # otherwise the servers forget it after a year
            timeout_s = self.meta.round_trip().timeout_s(ATIME_UNMOUNT_TIMEOUT_MS)
            with trio.move_on_after(timeout_s), suppress(TideError):
                await self.vfs.core.write_back.end_journal()


async def open_client(
    ports: Ports,
    identity: Identity,
    options: MountOptions,
    nursery: trio.Nursery,
    *,
    timeout_ms: int = MOUNT_CONNECT_TIMEOUT_MS,
    counters: Counters | None = None,
    write_leases: bool = False,
    known_history: KnownHistory | None = None,
    salvage: SalvageStore | None = None,
    disk_cache: DiskCache | None = None,
    journals: Disk | None = None,
) -> Client:
    """Open a client and its session. Its tasks run in ``nursery`` until ``Client.close``.

    A mode that caches whole files stores them on ``ports.disk``, which no other mount may use.
    ``counters`` are shared with the other clients of the mount, if any. With ``write_leases``, the
    session may hold write leases even in a mode without leases. ``known_history``: that of another
    client, whose cache this one serves. ``salvage``: None if the caller retains what it writes.
    The caller starts the ``disk_cache``. ``journals``: where a mount has its journal; None if the
    buffered changes may end with this process. A mode that can work offline uses its own directory.

    Raises TideError if no metaserver accepts the client within ``timeout_ms``, or immediately if
    the refusal is permanent.
    """
    mode = options.mode
    meta = new_meta(
        ports, identity, options, counters, write_leases=write_leases, known_history=known_history
    )
    own_history = meta.known_history if mode.session_semantics else None
    if own_history is not None:
        # Until the cache is opened, another history is no error: the cache can be set aside.
        own_history.is_in_use = False
    tasks: trio.Nursery = await nursery.start(hold_tasks)
    tasks.start_soon(meta.run)
    try:
        cluster = await _find_cluster(ports, meta, mode, timeout_ms)
        if own_history is not None:
            own_history.is_in_use = True
            if own_history.other is not None and await persistent.cluster_of(ports.disk) == cluster:
                await persistent.set_cache_aside(ports)
        local = None
        containers = None
        capacity_bytes = options.cache_bytes or FILE_CACHE_BYTES
        if mode.session_semantics:
            local, containers = await _open_cache(ports, mode, cluster, capacity_bytes)
        # Last: if the new position were stored first, a crash would make the old cache look valid.
        if own_history is not None:
            await own_history.adopt_other()
    except BaseException:
        tasks.cancel_scope.cancel()
        raise
    parts = Foundation(meta, cluster, local, containers, tasks, salvage, disk_cache, journals)
    return assemble(ports, identity, options, parts, tasks, write_leases=write_leases)


def new_client_number(ports: Ports) -> int:
    """A value for ``OpenSession.client``."""
    return int.from_bytes(ports.randomness.bytes(7)) + 1


def new_meta(
    ports: Ports,
    identity: Identity,
    options: MountOptions,
    counters: Counters | None,
    *,
    write_leases: bool = False,
    known_history: KnownHistory | None = None,
) -> MetaClient:
    """A metaserver client that does not run yet."""
    leases = write_leases or options.mode.leases
    if options.mode.session_semantics:
        known_history = KnownHistory(ports.disk)
    owner = SessionOwner(
        identity.host,
        identity.pid,
        options.timeout_ms,
        leases,
        options.mode.session_semantics,
        known_history,
        reclaims=not (options.mode.disconnects or write_leases),
        cluster=identity.cluster,
        client=identity.client or new_client_number(ports),
        is_passive=identity.is_passive,
    )
    return MetaClient(
        ports, identity.addresses, owner, identity.readdress, counters, identity.memory
    )


def assemble(
    ports: Ports,
    identity: Identity,
    options: MountOptions,
    foundation: Foundation,
    starter: Starter,
    *,
    write_leases: bool = False,
    inherited: OfflineRecord | None = None,
) -> Client:
    """Create the other components of a client. ``starter`` gets their background tasks."""
    meta, cluster, local, containers, tasks, store, disk_cache, _ = foundation
    mode = options.mode
    if containers is not None and identity.descriptors_max is not None:
        containers.space.descriptors.limit(identity.descriptors_max)
    servers = None
    if local is not None:
        local.follow(meta.clock)
        # The lambdas here name components that need the servers, and so are created further down.
        servers = local.servers(ports._replace(clock=meta.clock), meta, lambda: parts, meta.history)
    overview = None
    feed = FeedLink(meta, to_remote=int, is_logged=lambda inode: False)
    if local is not None and servers is not None:
        if inherited is not None:
            servers.succession.inherit(inherited)
        feed = FeedLink(meta, servers.numbers.to_remote, local.log.touches)
        meta.gate.translate(servers.numbers)
        meta.gate.serve_offline(persistent.VolumeUses(local))
        overview = persistent.Overview(
            local,
            servers,
            meta.clock,
            lambda: meta.trouble or lost.obstacle,
            lambda: sessions.obstacle(sender.failure or sender.pauses.causes.description),
            lambda: (sender.pauses.causes.description, sender.pauses.only_paused),
        )
    connections = Connections(ports, identity.host, cluster, tasks)
    chunks = ChunkClient(
        ports,
        servers or meta,
        connections,
        identity.host,
        paces=mode.session_semantics or write_leases,
        meter=meta.transfer_meter,
        disk_cache=disk_cache if mode.cache_data else None,
        cluster=cluster,
    )
    starter.start_soon(chunks.run)
    owner = SessionOwner(identity.host, identity.pid, clone_relay.TIMEOUT_MS, cluster=cluster)
    clones = clone_relay.CloneRelay(
        cluster,
        partial(
            MetaClient, ports, identity.addresses, owner, identity.readdress, None, identity.memory
        ),
        feed.to_remote,
        lambda: servers is not None and servers.state is phases.State.DISCONNECTED,
        tasks,
    )
    journals = None
    if (disk := foundation.journals if local is None else ports.disk) is not None:
        offline = None if servers is None else persistent.BufferedPositions(servers)
        journals = _journals(ports, identity, options, foundation, disk, offline)
    environment = Environment(
        servers or meta,
        chunks,
        meta.clock,
        mode,
        tasks,
        randomness=ports.randomness,
        timeout_ms=options.timeout_ms,
        cache_bytes=CACHE_BYTES if mode.session_semantics else options.cache_bytes or CACHE_BYTES,
        host=identity.host,
        access_times=AccessTimes.NEVER if options.read_only else options.access_times,
        directory_access_times=options.directory_access_times,
        fsync_publishes=options.fsync_publishes,
        merges_appends=options.append_time is AppendTime.PROMPT,
        write_back=options.write_back,
        emulation=(
            NoEmulation()
            if servers is None or containers is None
            else persistent.OfflineEmulation(
                servers,
                containers,
                fsync_publishes=options.fsync_publishes,
                timeout_ms=options.timeout_ms,
            )
        ),
        clones=clones,
        rivals=meta.rivals,
        access=meta.access,
        overview=overview,
        feed=feed,
        salvage=NoSalvage() if store is None else StoredSalvage(store, tasks),
        journal=None if journals is None else journals.own,
    )
    vfs = _saving_vfs(environment, foundation)
    starter.start_soon(vfs.run)
    ids = IdFollower(meta, None if local is None else ports.disk)
    if local is not None and servers is not None and containers is not None:
        assert overview is not None
        sessions = ReintegrationSessions(ports, identity, options, tasks, meta)
        sender = persistent.Reintegration(
            local, servers, containers, vfs.core, identity.host, sessions.open
        )
        lost = persistent.LostHistory(
            local, servers, containers, sessions.open, lambda: meta.history, ports.disk
        )

        async def send() -> None:
            await persistent.verify(containers)  # never send corrupt data
            await sender.run()

        starter.start_soon(local.journal.run)
        starter.start_soon(servers.run)
        starter.start_soon(send)
        starter.start_soon(lost.run)
        starter.start_soon(persistent.watch_uplink, servers, vfs.core.files, chunks)
        hoard = persistent.open_hoard(local, servers, containers, vfs, starter)
        parts: persistent.MountParts = mount_parts(
            vfs,
            sender,
            hoard.cut_off,
            hoard.changed_elsewhere,
            lost.is_pending,
        )
        if servers.emulates and inherited is None:  # a predecessor has made the switch already
            hoard.cut_off(is_disconnected=servers.state is phases.State.DISCONNECTED)
        guarded = persistent.Guarded(
            vfs, servers, local.tree, containers, ports.disk, sessions.open
        )
        disconnection = Disconnection(
            local, servers, containers, sender, hoard, overview, guarded, sessions
        )
        return Client(foundation, connections, chunks, vfs, disconnection, journals, ids)
    return Client(foundation, connections, chunks, vfs, None, journals, ids)


def mount_parts(
    vfs: Vfs,
    sender: persistent.Reintegration,
    cut_off: Callable[..., None],
    changed_elsewhere: Callable[[list[int]], None],
    must_stay_offline: Callable[[], bool],
) -> persistent.MountParts:
    """Close the cycle between the servers of a mode that can work offline and their users."""
    core = vfs.core
    files = vfs.contents
    assert isinstance(core.meta, persistent.DisconnectableServers)
    assert isinstance(files, persistent.WholeFiles)
    assert isinstance(files.publisher, persistent.SwitchingPublisher)
    hand_over = persistent.HandOver(core, core.meta, files.containers)
    return persistent.MountParts(
        locks=core.locks,
        hand_over=hand_over.hand_over,
        cut_off=cut_off,
        resume=hand_over.resume,
        interrupted=files.publisher.bases.interrupted,
        changed_elsewhere=changed_elsewhere,
        sync_with_log=partial(persistent.sync_with_log, files.containers),
        rely_on=files.containers.rely_on,
        log_writes=files.publisher.log_writes,
        must_review=lambda: bool(sender.review.pending()),
        must_stay_offline=must_stay_offline,
        holds_ended=partial(persistent.holds_ended, core.files),
        blocked_changes=lambda: sender.pauses.blocked,
        lack_of_space=sender.pauses.causes.lack_of_space,
        is_in_paused_volume=sender.pauses.causes.is_in_paused_volume,
        written=lambda: {file.inode for file in core.files.all_open() if file.writers},
        forget_names=core.metadata.forget_names,
        claim_rule=core.metadata.claim_rule,
    )


class ReintegrationSessions:
    """Opens the reintegration sessions of a mount, which send or plan its offline log."""

    def __init__(
        self,
        ports: Ports,
        identity: Identity,
        options: MountOptions,
        tasks: trio.Nursery,
        meta: MetaClient,
    ) -> None:
        """``meta``: that of the mount."""
        options = options._replace(mode=mode_named(REINTEGRATION_MODE), write_back=False)
        self._new = partial(
            open_client,
            ports,
            identity._replace(client=meta.client),
            options,
            tasks,
            counters=meta.counters,
            write_leases=True,
            known_history=meta.known_history,
        )
        self._running: list[Client] = []

    @property
    def are_open(self) -> bool:
        """Whether any session is in use."""
        return bool(self._running)

    def obstacle(self, failure: str) -> str:
        """Why changes are not being sent. ``failure`` is the error of the last attempt. It is
        ignored, as are unreachable chunkservers, while a transfer is running, which may take
        long."""
        if any(client.is_transferring for client in self._running):
            return ""
        return failure or "; ".join(client.trouble for client in self._running if client.trouble)

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Core]:
        """Open a client with its own session."""
        client = await self._new()
        self._running.append(client)
        try:
            yield client.vfs.core
        finally:
            self._running.remove(client)
            await client.close()


def _journals(
    ports: Ports,
    identity: Identity,
    options: MountOptions,
    foundation: Foundation,
    disk: Disk,
    offline: OfflineFacts | None,
) -> ClientJournals:
    """Give a client a new journal, and the means to send those of earlier clients."""
    meta = foundation.meta
    cluster = foundation.cluster
    store = foundation.salvage

    def author() -> Author:
        point = os.fsencode(identity.mount_point)
        return Author(cluster, options.mode.name, point, meta.gate.root)

    @asynccontextmanager
    async def open_core(entries: EntrySource) -> AsyncIterator[Core]:
        client = await open_client(
            ports,
            identity._replace(cluster=cluster, client=meta.client),
            options._replace(mode=mode_named(REPLAY_MODE), write_back=False, timeout_ms=None),
            foundation.tasks,
            salvage=store,
        )
        if store is not None:
            store.serve(cluster, entries)
        try:
            yield client.vfs.core
        finally:
            await client.stop()  # what is unsent is still in the journal

    files = JournalFiles(disk, cluster, 1 + ports.randomness.below(2**63 - 1))
    own = JournalWriter(files, author, ports.clock)
    return ClientJournals(own, foundation.tasks, open_core, offline, store)


async def _open_cache(
    ports: Ports, mode: Mode, cluster: str, capacity_bytes: int
) -> tuple[persistent.Local | None, persistent.Containers]:
    try:
        if mode.disconnects:
            return await persistent.open_cache(ports, cluster, capacity_bytes)
        return None, await persistent.open_containers(ports.disk, cluster, capacity_bytes, None)
    except TideError as error:
        if error.code is not Code.DEVICE_ERROR or isinstance(error, NoDescriptorError):
            raise
        raise TideError(
            Code.CORRUPT,
            f"the cache directory cannot be used ({error}). Mount with another one (-o"
            " cache_dir=DIRECTORY), and rescue unsent work from this one with `tidefs salvage`",
        ) from error


async def _find_cluster(ports: Ports, meta: MetaClient, mode: Mode, timeout_ms: int) -> str:
    """The id of the cluster that responds. If none responds and the mode can work offline, the id
    of the cluster whose files are cached."""
    known = await persistent.cluster_of(ports.disk) if mode.disconnects else ""
    try:
        await meta.wait_linked(OFFLINE_AFTER_MS if known else timeout_ms)
    except TideError as error:
        if not mode.disconnects or error.code is not Code.DISCONNECTED:
            raise
        if not known:
            detail = f"{error.detail}; nothing is cached yet: the first mount needs a server"
            raise error.copy(detail) from None
        log.warning("no server answers; working offline from the cache: %s", error)
        return known
    if known:
        await persistent.check_cluster(ports.disk, known, meta.cluster)
    return meta.cluster


def _saving_vfs(environment: Environment, foundation: Foundation) -> Vfs:
    """Create a vfs whose names and quarantined files go to the salvage store, if there is one."""
    store = foundation.salvage
    containers = foundation.containers
    tasks = foundation.tasks
    vfs = new_vfs(environment, containers, foundation.meta.gate)
    if store is None:
        return vfs
    store.serve(foundation.cluster, vfs.core.metadata.names)
    if containers is not None:
        containers.quarantine.watchers.append(partial(store.add_container, tasks))
    return vfs


def new_vfs(
    environment: Environment, containers: persistent.Containers | None, gate: OpenGate | None = None
) -> Vfs:
    """Create a vfs that caches whole files in ``containers``, or else blocks in memory."""
    core = Core(environment, containers)
    pages = PagedFiles(core)
    if containers is None:
        return Vfs(core, pages, gate)
    copies = persistent.Copies(core, containers)
    publisher: persistent.Publisher
    if isinstance(core.meta, persistent.DisconnectableServers):
        publisher = persistent.SwitchingPublisher(core, core.meta, pages.io, copies)
    else:
        uploader = persistent.Uploader(core, copies, persistent.UnrecordedAttempts(core))
        publisher = persistent.ConnectedPublisher(core, pages.io, containers, uploader)
    return Vfs(core, persistent.WholeFiles(core, pages, copies, publisher), gate)


async def hold_tasks(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """Provide a nursery that stays open until it is cancelled."""
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        await trio.sleep_forever()


async def close_all(clients: Iterable[Client]) -> list[TideError]:
    """Close clients concurrently, and return their errors."""
    failures: list[TideError] = []

    async def close(client: Client) -> None:
        try:
            await client.close()
        except TideError as error:
            failures.append(error)

    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(close, client)
    return failures
