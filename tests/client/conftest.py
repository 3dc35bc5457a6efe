"""An in-process cluster for the vfs: the real state machine, chunks in dicts, injected faults.

Every call is delayed before and after it is executed, so that replies are reordered. The clock is
trio's, which tests advance automatically.
"""

import sys
from collections import Counter
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

import pytest
import trio
from msgspec.structs import replace
from tidefs.client.client import mount_parts, new_vfs
from tidefs.client.coda.contents.emulation import OfflineEmulation
from tidefs.client.file_io import read
from tidefs.client.journal.directory import JournalFiles, all_journals
from tidefs.client.journal.entries import Author
from tidefs.client.journal.writer import JournalWriter
from tidefs.client.modes import MODES
from tidefs.client.salvage.changes import NoSalvage
from tidefs.client.servers import write_window
from tidefs.client.servers.counters import Counters
from tidefs.client.servers.open_gate import OpenGate
from tidefs.client.vfs.core import Environment
from tidefs.client.vfs.emulation import NoEmulation
from tidefs.client.wholefile.opening import open_containers
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import DIRTY_MAX_BYTES, FILE_CACHE_BYTES, KIB, READDIR_ENTRIES_MAX
from tidefs.fs.messages import locks, meta, names, prefetch
from tidefs.fs.messages.base import METHODS, Done
from tidefs.fs.messages.leases import (
    Claim,
    Claimed,
    ClaimFree,
    Confirm,
    Contents,
    GetContents,
    Nodes,
)
from tidefs.fs.messages.locations import ChunkLocation, ServerAddress
from tidefs.fs.messages.modlog import CREATING_CHANGES, Reintegrate
from tidefs.fs.messages.volumes import ListVolumes, Volumes
from tidefs.fs.round_trip import RoundTrip
from tidefs.metaserver.chunks.layouts import PREALLOCATED
from tidefs.metaserver.service.validation import for_log
from tidefs.metaserver.sessions.read_write_sets import read_set, reply_set, write_set
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import ChunksDropped, LocksGranted
from tidefs.metaserver.state.entries import (
    EndSession,
    FormatCluster,
    GrantChunk,
    LogEntry,
    Reap,
    ReserveHandles,
    StartSession,
)
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.locks.queries import blocking_lock, session_locks
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.read_requests import get_names
from tidefs.tests.client.fake_chunks import FakeChunks, Weather
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

NEWER_THAN_0_2 = (meta.KeepUpload, meta.DiscardUpload)
START_NS = 1_700_000_000_000_000_000


class TrioClock:
    """The clock port, on trio's time."""

    def asleep_ns(self):
        return 0

    def monotonic_ns(self):
        return int(trio.current_time() * 1e9)

    def wall_ns(self):
        return START_NS + self.monotonic_ns()


class FakeCluster:
    """The cluster that all mounts of a test share."""

    def __init__(self, seed=0):
        self.weather = Weather(seed)
        self.state = State(MemoryKeyValue())
        self.chunks = {}
        self.reserved = {}  # (session, inode, index) -> handle: never shared, see below
        self.granted = {}  # handle -> version
        self.handles = []
        self.version = 0
        self.opens = {}  # (session, inode) -> 1
        self.calls = []
        self.writes = []  # (handle, offset, bytes)
        self.syncs = []
        self.clones = []  # (source, handle, length)
        self.garbage_stays = False
        self.place = ServerAddress(1, "here", ["unix:/nowhere"])
        self.sessions = 0
        self.metas = {}  # session -> FakeMeta
        self.contested = Counter()  # inodes whose leases are being recalled
        self.leases = {}  # inode -> {FakeMeta: whether it holds a write lease}
        self.clock_ns = START_NS
        self.apply(FormatCluster("test", 1, 0o755, 0, 0))

    def apply(self, request, payload=b"", session=0):
        with suppress(RuntimeError):  # before trio runs
            self.clock_ns = TrioClock().wall_ns()
        reply, effects = self.state.apply(
            LogEntry(
                self.state.totals.applied_index + 1,
                1,
                self.clock_ns,
                session,
                0,
                self.state.totals.applied_index + 1,
                request.METHOD,
                unpack(pack(for_log(request))),
                bytes(payload),
            )
        )
        for effect in effects:
            if isinstance(effect, ChunksDropped) and not self.garbage_stays:
                for handle in effect.handles:
                    self.chunks.pop(handle, None)
            if isinstance(effect, LocksGranted) and effect.session in self.metas:
                self.metas[effect.session].tell_granted(effect)
        if isinstance(reply, TideError):
            raise reply
        commits = [request]
        if isinstance(request, Reintegrate):
            commits = [made.request for made in request.changes]
        commits = [one for one in commits if isinstance(one, meta.Commit)]
        if commits:
            committed = {chunk.handle for commit in commits for chunk in commit.chunks}
            self.reserved = {
                key: handle for key, handle in self.reserved.items() if handle not in committed
            }
        return reply

    def open_session(self):
        self.sessions += 1
        return self.apply(StartSession(self.sessions.to_bytes(16), "host", 1)).session

    def reap(self):
        held = {inode for _, inode in self.opens}
        gone = [inode for inode in self.state.orphans() if inode not in held]
        if gone:
            self.apply(Reap(gone))

    def next_version(self):
        self.version += 1
        return 1 << 32 | self.version

    def grant(self, known):
        if known.cut < 0 and self.granted.get(known.handle) == known.version:
            return
        version = self.next_version()
        chunk = self.chunks.get(known.handle)
        if chunk is None:
            raise TideError(Code.UNAVAILABLE, "the chunk is nowhere")
        chunk.version = version
        chunk.fence = 0
        if known.cut >= 0:
            del chunk.data[known.cut :]
        self.granted[known.handle] = version
        self.apply(GrantChunk(known.handle, version, known.cut))

    def reserve(self, session, inode, index):
        """Reserve a chunk handle for one session.

        Sessions never share a reservation. Two sessions that grow an inline file concurrently both
        copy the inline data to a chunk, and the later copy must not land in a committed chunk.
        """
        key = (session, inode, index)
        handle = self.reserved.get(key)
        if handle is None:
            if not self.handles:
                reply = self.apply(ReserveHandles(100))
                self.handles = list(range(reply.first, reply.first + reply.count))
            handle = self.reserved[key] = self.handles.pop(0)
        return handle

    def crash_machine(self):
        """Crash the chunkserver's machine: unsynced data is lost and all grants become invalid."""
        for chunk in self.chunks.values():
            if chunk.data != chunk.synced:
                chunk.lost = max(chunk.version, chunk.lost)
            chunk.data = bytearray(chunk.synced)
            chunk.version = 0
        self.granted.clear()

    def content(self, inode):
        """Return the contents that a new reader would see, without using a client."""
        attributes, inline = self.state.content(inode)
        data = bytearray(attributes.size)
        if inline is not None:
            data[: len(inline)] = inline
            return bytes(data)
        chunk_bytes = read.CHUNK_BYTES
        for known in self.state.chunks(inode, 0, attributes.size // chunk_bytes + 1):
            piece = bytes(self.chunks[known.handle].data)
            if known.cut >= 0:
                piece = piece[: known.cut]
            start = known.index * chunk_bytes
            piece = piece[: max(0, attributes.size - start)]
            data[start : start + len(piece)] = piece
        return bytes(data)


def needs_session(request):
    """Return whether the servers refuse the request after its session has ended."""
    return isinstance(request, meta.Change | locks.GetSessionLocks) or (
        isinstance(request, meta.GetLayout) and request.write
    )


class FakeMeta:
    """The ``MetaServers`` of one mount. With ``leased``, replies grant leases."""

    def __init__(self, cluster, *, leased=False):
        self.leased = leased
        self.contested = 0  # number of replies that grant no lease, as during a concurrent change
        self.counters = Counters()
        self.round_trip = RoundTrip
        self.gate = OpenGate(self.call)
        self.cluster = cluster
        self.session = cluster.open_session()
        cluster.metas[self.session] = self
        self.held = {}
        self.reservations = set()
        self.events = None
        self.deaf = False  # drop notifications
        self.may_write = set()  # chunks that were granted
        self.lease_until_ns = 1 << 62
        self.is_linked = True
        self.unsent = None
        self.recalling = []

    def observe(self, observer):
        pass

    def send_first(self, unsent):
        self.unsent = unsent

    def listen(self, events):
        before, self.events = self.events, events
        return before

    async def settled(self):
        pass

    async def renew(self, session):
        await self.cluster.weather.delay()
        self.check_session(session)
        self.lease_until_ns = 1 << 62

    def tell_granted(self, effect):
        if not self.deaf:
            self.events.granted(locks.LocksGranted(effect.session, effect.grants))

    def check_session(self, session):
        if session not in (None, self.session):
            raise TideError(Code.SESSION_EXPIRED, f"session {session}")

    def expire_session(self):
        """Expire the session without notifying the client."""
        cluster = self.cluster
        cluster.metas.pop(self.session, None)
        cluster.apply(EndSession(self.session, expired=True))
        for handle in self.may_write:
            cluster.granted.pop(handle, None)
        self.may_write.clear()

    def lose_session(self):
        """Expire the session, notify the client and open a new session."""
        cluster = self.cluster
        if self.session in cluster.metas:
            self.expire_session()
        self.events.expired(self.session)
        for scope in self.recalling:
            scope.cancel()
        for key in [key for key in cluster.opens if key[0] == self.session]:
            del cluster.opens[key]
        for inode, index, handle in self.reservations:
            if cluster.reserved.pop((self.session, inode, index), None) == handle:
                cluster.chunks.pop(handle, None)
        self.reservations.clear()
        self.session = cluster.open_session()
        cluster.metas[self.session] = self
        self.events.linked()
        cluster.reap()

    async def call(self, request, payload=(), *, session=None):
        return (await self.exchange(request, payload, session=session))[0]

    def start(self, request, payload=()):
        return self.call(request, payload)

    def start_exchange(self, request):
        return self.exchange(request)

    async def exchange(self, request, payload=(), *, session=None):
        if self.unsent is not None and self.unsent.precedes(request):
            await self.unsent.flush_before(request)
        weather = self.cluster.weather
        self.cluster.calls.append(request)
        await weather.delay()
        self.check_session(session)
        failures = weather.call_failures.get(type(request))
        if failures:
            failure = failures.pop(0)
            if failure is not None:
                raise failure
        if self.session not in self.cluster.metas and needs_session(request):
            self.lose_session()
        self.check_session(session)
        cluster, changes = self.cluster, isinstance(request, meta.Change)
        inodes = write_set(cluster.state, request) if changes else read_set(cluster.state, request)
        if isinstance(request, Reintegrate) and not request.declines_leases:
            for made in request.changes:
                if isinstance(made.request, CREATING_CHANGES):
                    cluster.leases.setdefault(made.inode, {})[self] = True
        if isinstance(request, Claim):
            inodes = (request.inode,)
        for_all = changes or isinstance(request, Claim)
        cluster.contested += Counter(inodes if for_all else ())
        await self.recall_others(inodes, alone=not for_all)
        await self.recall_others(read_set(cluster.state, request), alone=True)
        cluster.contested -= Counter(inodes if for_all else ())
        reply, content = self.answer(request, b"".join(payload))
        self.check_unhindered(request, reply)
        if not changes and await self.recall_others(reply_set(reply), alone=True):
            reply, content = self.answer(request, b"".join(payload))
        if self.leased and not changes and reply_set(reply):
            reply = self.lease(request, reply)
        # With leases, replies and recalls must stay in order, as on a single connection.
        if self.leased:
            await trio.lowlevel.checkpoint()
        else:
            await weather.delay()
        return reply, memoryview(content)

    def check_unhindered(self, request, reply):
        held = [self.cluster.leases.get(inode, {}).items() for inode in reply_set(reply)]
        is_held = any(alone and other is not self for each in held for other, alone in each)
        if is_held and getattr(request, "unhindered", False):
            raise TideError(Code.WOULD_BLOCK, "held")

    async def recall_others(self, inodes, *, alone):
        """Recall other clients' leases, only write leases if ``alone``. Return whether any
        existed."""
        recalled = False
        for inode in inodes:
            for other, has_alone in list(self.cluster.leases.get(inode, {}).items()):
                if other is not self and (has_alone or not alone):
                    await other.recall(inode)
                    self.cluster.leases[inode].pop(other, None)
                    recalled = True
        return recalled

    async def recall(self, inode):
        """As on a leader, a recall is complete when it is answered or its session has ended."""
        with trio.CancelScope() as scope:
            self.recalling.append(scope)
            try:
                await settled(self.events.recalled([inode]))
            finally:
                self.recalling.remove(scope)

    def lease(self, request, reply):
        if self.contested or any(inode in self.cluster.contested for inode in reply_set(reply)):
            self.contested = max(0, self.contested - 1)
            return reply
        for inode in reply_set(reply):
            alone = isinstance(request, Claim | ClaimFree) or self.cluster.leases.get(
                inode, {}
            ).get(self)
            self.cluster.leases.setdefault(inode, {})[self] = bool(alone)
        return replace(reply, leased=True)

    def _space(self, inode, was_refused):
        volume = self.cluster.state.volume_of(inode)
        free_bytes = volume.bytes_max - volume.stored_bytes if volume.bytes_max else 1 << 39
        return meta.Space(1 << 40, max(0, free_bytes), 10, by_quota=bool(volume.bytes_max))

    def answer(self, request, payload):
        cluster, state = self.cluster, self.cluster.state
        if isinstance(request, meta.Open | meta.GetContent):
            return self.content(request)
        if isinstance(request, GetContents):
            return self.contents(request)
        if isinstance(request, NEWER_THAN_0_2):
            raise TideError(Code.UNKNOWN_METHOD, type(request).__name__)
        if isinstance(request, meta.CloseSession):
            cluster.metas.pop(request.session, None)
            return cluster.apply(EndSession(request.session, expired=False)), b""
        if isinstance(request, meta.Change):
            reply = cluster.apply(request, payload, self.session)
            opens = isinstance(request, meta.Create) and request.open
            if opens or isinstance(request, meta.CreateUnnamed):
                cluster.opens[self.session, reply.attributes.inode] = 1
            cluster.reap()
            return reply, b""
        simple = {
            meta.Lookup: lambda parent, name, pin: state.lookup(parent, name),
            meta.GetAttributes: lambda inode: meta.Node(state.attributes(inode)),
            Claim: lambda inode, _: Claimed(state.attributes(inode)),
            meta.ReadLink: lambda inode: meta.Target(state.read_link(inode)),
            meta.ReadDirectory: lambda *which: state.listing(*which[:3]),
            meta.ListXattrs: lambda inode: meta.Names(state.xattr_names(inode)),
            meta.GetXattr: lambda *which: meta.Value(state.xattr(*which)),
            names.FindNames: lambda *_: state.find_names(request),
            names.GetNames: lambda *_: get_names(state, request),
            meta.GetSpace: lambda inode, was_refused, _: self._space(inode, was_refused),
            meta.GetLayout: lambda *_: self.layout(request),
            meta.Compound: lambda _: self.compound(request),
            meta.GetExtents: state.extents,
            locks.TestLock: lambda *_: blocking_lock(state.tables, request),
            locks.GetSessionLocks: lambda session: session_locks(state.tables, session),
            meta.ReportFailure: self.report_failure,
            meta.GetReply: lambda *_: meta.StoredReply(is_known=False),
            meta.ReturnGrants: lambda *_: Done(),
            ListVolumes: lambda: Volumes(state.volumes()),
            Confirm: self.confirmed,
            ClaimFree: self.free,
            prefetch.ReadTree: self.tree,
            prefetch.GetLayouts: lambda inodes: prefetch.Layouts([]),  # a leader may omit any
        }
        return simple[type(request)](*unpack(pack(request))), b""

    def compound(self, request):
        outcomes = []
        for step in request.steps:
            try:
                reply, _ = self.answer(convert(METHODS[step.method], step.fields), b"")
            except TideError as error:
                return meta.CompoundReply(outcomes, error.code, error.detail)
            outcomes.append(meta.Outcome(list(unpack(pack(reply)))))
        return meta.CompoundReply(outcomes, 0, "")

    def confirmed(self, inodes, _watches=False):
        found = [self.cluster.state.tables.inodes.get(inode) for inode in inodes]
        return Nodes([inode.attributes() for inode in found if inode is not None])

    def free(self, inodes, _scoped):
        """Return the attributes of the inodes on which no other client holds a lease."""
        leases, state = self.cluster.leases, self.cluster.state
        found = [one for one in inodes if not leases.get(one, {}).keys() - {self}]
        return self.confirmed([one for one in found if not state.is_limited(one)])

    def tree(self, inodes, _size_max):
        """List the directories that need no recall. The walk continues below them."""
        found = prefetch.Listings([], [])
        for inode in inodes:
            request = meta.ReadDirectory(inode, 0, READDIR_ENTRIES_MAX, unhindered=True)
            with suppress(TideError):
                listing, _ = self.answer(request, b"")
                self.check_unhindered(request, listing)
                found.listings.append(listing)
                below = (one.attributes for one in listing.entries)
                found.inodes.extend(one.inode for one in below if one.kind is Kind.DIRECTORY)
        return found

    def content(self, request):
        attributes, inline = self.cluster.state.content(request.inode)
        if isinstance(request, meta.Open):
            self.cluster.opens[self.session, request.inode] = 1
        same = attributes.data_version == request.known_data_version
        reply = meta.Content(attributes, inline is not None)
        return reply, b"" if inline is None or same else inline

    def contents(self, request):
        """Return the inline data of the files on which no other client holds a write lease."""
        leases, state = self.cluster.leases, self.cluster.state
        found, payload = Contents([], []), b""
        for inode in request.inodes:
            others = leases.get(inode, {})
            if not any(alone for who, alone in others.items() if who is not self):
                attributes, inline = state.content(inode)
                if inline is not None:
                    found.attributes.append(attributes)
                    found.lengths.append(len(inline))
                    payload += inline
        return found, payload

    def layout(self, request):
        cluster = self.cluster
        fields = (request.inode, request.first, request.count)
        is_preallocated = cluster.state.is_preallocated(request.inode)
        there = [] if is_preallocated else cluster.state.chunks(*fields)
        found = {chunk.index: chunk for chunk in there}
        places = []
        for index in range(request.first, request.first + request.count):
            known = found.get(index)
            if known is not None:
                if request.write or known.cut >= 0:
                    cluster.grant(known)
                version = cluster.state.chunk(known.handle).version
                places.append(ChunkLocation(index, known.handle, version, [cluster.place], False))
                if request.write:
                    self.may_write.add(known.handle)
            elif request.write:
                handle = cluster.reserve(self.session, request.inode, index)
                version = cluster.granted.setdefault(handle, cluster.next_version())
                if handle in cluster.chunks:
                    cluster.chunks[handle].version = version
                places.append(ChunkLocation(index, handle, version, [cluster.place], True))
                self.may_write.add(handle)
        attributes = PREALLOCATED if is_preallocated else cluster.state.attributes(request.inode)
        return meta.Layout(attributes, places)

    def report_failure(self, handle, version, servers, capability):
        cluster = self.cluster
        found = [key for key, reserved in cluster.reserved.items() if reserved == handle]
        for key in found if not servers else ():
            assert key[0] == self.session
            del cluster.reserved[key]
            cluster.chunks.pop(handle, None)
        return Done()

    def opened(self, inode, *, known=True):
        self.held[inode] = self.held.get(inode, 0) + 1

    def released(self, inode, *, known=True):
        self.held[inode] -= 1
        if not self.held[inode]:
            del self.held[inode]
            self.cluster.opens.pop((self.session, inode), None)
            self.cluster.reap()

    def reserved(self, inode, index, handle):
        self.reservations.add((inode, index, handle))

    def committed(self, inode, index, handle):
        self.reservations.discard((inode, index, handle))


class Kernel:
    """A fake kernel that records invalidations."""

    leases = None
    reads_files = False

    def __init__(self):
        self.told = []
        self.sizes = {}

    def invalidate_inode(self, inode, *, attributes_only):
        self.told.append((inode, attributes_only))

    async def expire_entry(self, parent, name):
        self.told.append((parent, name, "again"))

    async def invalidate_inode_and_wait(self, inode):
        self.told.append((inode, "now"))

    invalidate_unlocked_pages = invalidate_inode_and_wait

    async def extend(self, inode, size):
        self.sizes[inode] = size

    async def is_mapped(self, inode, process):
        return False


async def settled(answer):
    """Await the result if it is awaitable, as a driver does."""
    return await answer if hasattr(answer, "__await__") else answer


def show_parts(vfs):
    """Expose internal components to tests under short attribute names."""
    core, metadata = vfs.core, vfs.core.metadata
    vars(vfs).update(
        attributes=metadata.attributes,
        names=metadata.names,
        listings=metadata.listings,
        readings=metadata.atime_updates,
        files=core.files,
        open_files=core.open_files,
        locks=core.locks.holdings,
        appender=core.locks.appender,
        writer=core.writer,
        reader=core.reader,
        meta=core.meta,
        clock=core.clock,
    )


def vfs_on(meta, chunks, clock, mode, nursery, containers=None, *, local=None, **options):
    """A vfs without status reports or a change feed."""
    options.setdefault("salvage", NoSalvage())
    options.setdefault("randomness", SimulatedRandomness("vfs"))
    emulation = NoEmulation()
    if local is not None:
        publishes, timeout_ms = options.get("fsync_publishes", True), options.get("timeout_ms")
        emulation = OfflineEmulation(
            local, containers, fsync_publishes=publishes, timeout_ms=timeout_ms
        )
        disk = containers.disk
        used = [files.id for files in all_journals(disk)]
        files = JournalFiles(disk, "test", max(used, default=0) + 1)
        options["journal"] = JournalWriter(files, lambda: Author("test", "coda", b"", 1), clock)
    environment = Environment(
        meta, chunks, clock, mode, nursery, emulation, overview=None, feed=None, **options
    )
    return new_vfs(environment, containers)


def plain_parts(vfs, sender):
    """The ``MountParts`` of a mount without a hoard, whose cluster is never restored."""
    return mount_parts(
        vfs, sender, lambda is_disconnected: None, lambda inodes: None, lambda: False
    )


class Mount:
    """One vfs on the cluster. The test acts as the driver."""

    def __init__(self, cluster, mode, nursery, containers=None, *, write_back=False, **options):
        """``write_back`` enables the write-back log, which most tests do not expect."""
        options["write_back"] = write_back
        self.cluster = cluster
        self.meta = FakeMeta(cluster, leased=MODES[mode].leases)
        self.chunks = FakeChunks(cluster)
        self.containers = containers
        self.vfs = vfs_on(
            self.meta, self.chunks, TrioClock(), MODES[mode], nursery, containers, **options
        )
        self.vfs.kernel = self.kernel = Kernel()
        show_parts(self.vfs)
        if write_back:
            nursery.start_soon(self.vfs.core.write_back.run)

    def __getattr__(self, name):
        method = getattr(self.vfs, name)

        async def call(*arguments, **named):
            return await settled(method(*arguments, **named))

        return call

    def known_to_answer(self, name, *arguments):
        """Call a vfs method and assert that it returns without blocking."""
        answer = getattr(self.vfs, name)(*arguments)
        assert not hasattr(answer, "__await__"), f"{name} had to go out"
        return answer


@asynccontextmanager
async def mounted(cluster, *modes, disk=None, **options):
    """Yield mounts in the given modes, then close them cleanly and check the state.

    ``disk`` holds the file cache of a mount whose mode has one.
    """
    async with trio.open_nursery() as nursery:
        mounts = []
        for mode in modes:
            if MODES[mode].session_semantics:
                own = disk or CrashDisk(SimulatedRandomness("a mount's disk"))
                options["containers"] = await open_containers(own, "test", FILE_CACHE_BYTES, None)
            mounts.append(Mount(cluster, mode, nursery, **options))
            options.pop("containers", None)
        yield mounts if len(mounts) > 1 else mounts[0]
        for mount in mounts:
            await mount.vfs.close()
        nursery.cancel_scope.cancel()
    assert check(cluster.state) == []


SMALL = {
    "CHUNK_BYTES": 256 * KIB,
    "CACHE_BLOCK_BYTES": 64 * KIB,
    "WRITE_BEHIND_BYTES": 64 * KIB,
    "WRITE_BEHIND_MAX_BYTES": 128 * KIB,
    "COMMIT_BEHIND_BYTES": 128 * KIB,
    "DIRTY_MAX_BYTES": 512 * KIB,
    "READ_AHEAD_BYTES": 256 * KIB,
    "FETCH_MAX_BYTES": 64 * KIB,
    "EXTENT_CHUNKS_MAX": 2,
    "CLONE_MIN_BYTES": 64 * KIB,
}


@contextmanager
def small_limits():
    """Lower the limits so that a few hundred KiB exceed the chunk, block and dirty data sizes."""
    with pytest.MonkeyPatch.context() as patch:
        for name, module in list(sys.modules.items()):
            if name.startswith(("tidefs.client.", "tidefs.metaserver.")):
                for limit, value in SMALL.items():
                    if hasattr(module, limit):
                        patch.setattr(module, limit, value)
        yield


@pytest.fixture
def small():
    """``with small():`` runs with small limits."""
    return small_limits


@pytest.fixture
def new_cluster():
    """The cluster factory, for tests that need several clusters."""
    return FakeCluster


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def mount_on():
    """``async with mount_on(cluster, "nfs", "uncached") as (first, second)``."""
    return mounted


@pytest.fixture
def unmeasured_writes(monkeypatch):
    """A new mount buffers without first measuring its link, so its pushes keep their first size."""
    monkeypatch.setattr(write_window, "UNSENT_FIRST_BYTES", DIRTY_MAX_BYTES)


@pytest.fixture
def on(cluster):
    """``mount_on``, bound to the test's cluster."""
    return partial(mounted, cluster)
