"""Mutations of cache coherence between mounts: see ``catalog.py``."""

from collections import deque
from typing import Any

import trio
from tidefs.client.cache.attributes import AttributesCache
from tidefs.client.file_io.cached_data import CachedData
from tidefs.client.file_io.file import File
from tidefs.client.file_io.read import Reader
from tidefs.client.fuse.mappings import Mappings
from tidefs.client.leases.table import LeaseTable
from tidefs.client.modes import Validity
from tidefs.client.modlog.flusher import Flusher
from tidefs.client.modlog.log import Record, WriteBackLog
from tidefs.client.vfs.attributes import InodeAttributes
from tidefs.client.vfs.directories import Directories
from tidefs.client.vfs.files import FileOperations
from tidefs.client.vfs.leases import Leases
from tidefs.client.vfs.open_files import OpenFile
from tidefs.client.vfs.paged_files import PagedIo
from tidefs.client.vfs.recalls import Recalls
from tidefs.fs.codec import Buffer
from tidefs.fs.limits import CACHE_BLOCK_BYTES, WRITE_BACK_MS
from tidefs.fs.messages.meta import Commit
from tidefs.fs.rpc.peer import Peer
from tidefs.metaserver.service.requests import Service
from tidefs.metaserver.sessions.arbiter import GracePeriod
from tidefs.metaserver.sessions.coherence import Coherence, PendingChange

from ..harness import cluster, nemesis
from ..harness.cluster import Lies
from ..workloads import home_witness, witness, witnesses
from .fault_scripts import reset_without_a_client, restart_without_a_client, scripted
from .locks import FOR_EVER_NS, TWO
from .mutation import Mutation, all_of, constants, latency, nothing, nothing_soon, patching

DRIFT_TOO_FAR = 0.25

# --- a mode without caching --------------------------------------------------------------------


def _reads_its_cache(_read_through: Any) -> Any:
    async def read_through(self: Reader, file: File, offset: int, length: int) -> Buffer:
        return await self.wait(file, offset, length, CACHE_BLOCK_BYTES)

    return read_through


def _writes_later(_write_through: Any) -> Any:
    """Commit a write some seconds later, or when the file is closed."""

    async def write_later(self: PagedIo, opened: OpenFile, offset: int, data: Buffer) -> int:
        return self._write_now(opened.file, offset, data)

    return write_later


def _shows_its_own(read_through: Any) -> Any:
    """Show uncommitted writes on the local mount, although no other mount can see them."""

    async def read_own(self: Reader, file: File, offset: int, length: int) -> Buffer:
        found = bytearray(await read_through(self, file, offset, length))
        end = offset + len(found)
        for start, stop in file.unsaved.pinned_ranges(offset, end) if file.has_changes else ():
            found[start - offset : stop - offset] = file.data.get(start, stop)
        return found

    return read_own


def _believes_attributes(_getattr: Any) -> Any:
    def believed(self: InodeAttributes, inode: int, handle: int | None) -> Any:
        cached = self._attributes.get(inode)
        return _getattr(self, inode, handle) if cached is None else self._metadata.known_of(cached)

    return believed


# --- a mode with close-to-open consistency -----------------------------------------------------


def _opens_what_it_knows(open_file: Any) -> Any:
    """Open a file from the cache, as if the mount had a lease on it."""

    def open_known(self: FileOperations, inode: int, flags: int, **named: Any) -> Any:
        cached, files = self._attributes.get(inode), self._open_files._files
        if cached is None or files.peek(inode) is None:
            return open_file(self, inode, flags, **named)
        return self._contents.open(self._open_files.open_created(cached.attributes), flags)

    return open_known


def _trusts_for_an_hour(_for_age: Any) -> Any:
    return lambda self, unchanged_ms: 3_600_000


# --- a mode with leases ------------------------------------------------------------------------


def _lease_for_ever(begin: Any) -> Any:
    def begin_for_ever(self: AttributesCache, *arguments: Any, **named: Any) -> None:
        begin(self, *arguments, **named)
        self._lease_until_ns = lambda: FOR_EVER_NS

    return begin_for_ever


def _drifts_too_far(_draw_drift: Any) -> Any:
    """Exceed the bound of CLOCK_DRIFT_PARTS, so that a client uses its cache after its session
    ends."""
    return lambda chance: chance.choice((-DRIFT_TOO_FAR, DRIFT_TOO_FAR))


def _consents(_is_free: Any) -> Any:
    return lambda self, under_way: True


def _recalls_late(end: Any) -> Any:
    """Recall leases only after the change is applied."""

    def recall_and_end(self: Coherence, pending: PendingChange) -> None:
        self._recalls.send(self._leases.recall(pending.session, pending.inodes))
        end(self, pending)

    return recall_and_end


def _forgets_who_goes(disconnected: Any) -> Any:
    """Treat the leases of a disconnected client as released."""

    def disconnected_and_over(self: Service, peer: Peer) -> None:
        session = self._recalls.session_on(peer)
        disconnected(self, peer)
        if session:
            self._recalls.end(session)

    return disconnected_and_over


def _awaits_nobody(_others_may_have_leases: Any) -> Any:
    return lambda self, session: False


# --- changes that are written back -------------------------------------------------------------


def _bytes_first(next_batch: Any) -> Any:
    """Send file data before directory entries that were created earlier."""

    def batch(self: WriteBackLog) -> list[Record]:
        if not any(isinstance(record.request, Commit) for record in self._records):
            return next_batch(self)
        in_order = sorted(self._records, key=lambda record: not isinstance(record.request, Commit))
        self._records = deque(in_order)
        return [record for record in next_batch(self) if isinstance(record.request, Commit)]

    return batch


def _takes_its_time(send: Any) -> Any:
    async def send_slowly(self: Flusher) -> None:
        await send(self)
        if self._log.count:
            await trio.sleep(WRITE_BACK_MS / 1000)

    return send_slowly


# --- the runs that reveal each mutation --------------------------------------------------------


def _only_the_first_changes(begin: Any) -> Any:
    def begin_to_look(self: witness.Witness, *arguments: Any) -> None:
        begin(self, *arguments)
        self._only_looks, self._keeps_open = not self._is_first, True

    return begin_to_look


def _first_file(shared_files: Any) -> Any:
    return lambda **named: shared_files(**named)[:1]


ONE_FILE = patching(witnesses, "shared_files", _first_file)
ONE_WRITER = all_of(
    ONE_FILE,
    patching(witness.Witness, "__init__", _only_the_first_changes),
    constants(witness, FORGET_IN=0, SYNC_IN=0),
)
"""The other witnesses read from their caches, so they continue without the servers."""
UNSENT_AT_DEATH = all_of(
    constants(home_witness, LOOKS_ELSEWHERE_IN=0, STRANGE_IN=0),
    constants(nemesis, LIVES_MIN_S=(1.0,)),
)

MOUNTS = {**TWO, "mode": "uncached", "steps": 40, "think_max_s": 0.05}
BYTES = {**MOUNTS, "byte_witnesses": 4}
ATTRIBUTES = {**MOUNTS, "attribute_witnesses": 4}
STRICT = {**MOUNTS, "mode": "strict", "name_witnesses": 3, "byte_witnesses": 3}
STRICT_BYTES = {**BYTES, "mode": "strict"}
NFS = {**MOUNTS, "mode": "nfs", "visitors": 4, "think_max_s": 0.3}
HOMES = {**TWO, "mode": "strict", "home_witnesses": 2, "steps": 60, "think_max_s": 0.3}
DYING = {**HOMES, "faults": ("crash_client",), "pause_max_s": 6.0}
MAPPINGS = {**TWO, "mode": "strict", "mappers": 6, "steps": 10, "think_max_s": 0.01}
CUT_OFF = {"faults": ("strand_client",), "think_max_s": 1.0, "pause_max_s": 2.0}
READERS = {**STRICT_BYTES, "clients": 4}

BROKEN_MOUNTS: dict[str, Mutation] = {
    "reads-its-cache": Mutation(
        patched=patching(Reader, "read_through", _reads_its_cache), options=BYTES
    ),
    "writes-later": Mutation(
        patched=patching(PagedIo, "_write_through", _writes_later), options=BYTES
    ),
    "shows-its-own": Mutation(
        patched=patching(Reader, "read_through", _shows_its_own),
        options={**BYTES, "steps": 12, "think_max_s": 0.03},
        set_up=all_of(ONE_FILE, constants(cluster, DISK_LATENCY_S=0.02)),
    ),
    "believes-attributes": Mutation(
        patched=patching(InodeAttributes, "getattr", _believes_attributes), options=ATTRIBUTES
    ),
    "opens-what-it-knows": Mutation(
        patched=patching(FileOperations, "open", _opens_what_it_knows), options=NFS
    ),
    "closes-without-flush": Mutation(Lies(close_publishes_late=True), options=NFS),
    "trusts-for-an-hour": Mutation(
        patched=patching(Validity, "ttl_ms_for", _trusts_for_an_hour), options=NFS
    ),
    "shows-old-pages": Mutation(
        patched=patching(Mappings, "opened", lambda _: lambda self, inode, opened, *how: opened),
        options=MAPPINGS,
    ),
    "ignores-recalls": Mutation(patched=patching(Recalls, "recalled", nothing), options=STRICT),
    "lets-go-while-it-reads": Mutation(
        patched=all_of(
            patching(Recalls, "_changes_to_send", nothing),
            patching(Recalls, "_reads_to_finish", nothing),
            patching(CachedData, "revoke_reads", nothing),
        ),
        options=STRICT_BYTES,
    ),
    "believes-after-its-lease": Mutation(
        patched=patching(AttributesCache, "__init__", _lease_for_ever),
        options={**READERS, **CUT_OFF},
        set_up=ONE_WRITER,
    ),
    "clocks-drift-too-far": Mutation(
        patched=patching(cluster, "draw_drift", _drifts_too_far), options={**STRICT, **CUT_OFF}
    ),
    "keeps-promises": Mutation(
        patched=patching(LeaseTable, "_retain", nothing),
        options={**STRICT, "faults": ("reset", "reset", "partition"), "think_max_s": 0.3},
    ),
    "writes-without-claim": Mutation(
        patched=patching(Leases, "acquire_write_lease", nothing_soon), options=STRICT_BYTES
    ),
    "recalls-nothing": Mutation(patched=patching(Coherence, "is_free", _consents), options=STRICT),
    "recalls-late": Mutation(
        patched=all_of(
            patching(Coherence, "is_free", _consents), patching(Coherence, "end", _recalls_late)
        ),
        options=READERS,
        set_up=all_of(ONE_WRITER, latency(0.05)),
    ),
    "forgets-who-goes": Mutation(
        patched=patching(Service, "disconnected", _forgets_who_goes),
        options={**READERS, "clients": 2, "think_max_s": 0.2},
        set_up=all_of(ONE_WRITER, scripted(reset_without_a_client)),
    ),
    "awaits-nobody": Mutation(
        patched=all_of(
            patching(GracePeriod, "others_may_have_leases", _awaits_nobody),
            patching(GracePeriod, "others_may_have_changes", _awaits_nobody),
        ),
        options={**READERS, "clients": 2, "think_max_s": 0.2},
        set_up=all_of(ONE_WRITER, scripted(restart_without_a_client)),
    ),
    "syncs-nothing": Mutation(
        patched=patching(Directories, "_sync", nothing),
        options=DYING,
        set_up=all_of(UNSENT_AT_DEATH, constants(witness, SYNC_IN=0.5)),
    ),
    "tells-bytes-first": Mutation(
        patched=all_of(
            patching(WriteBackLog, "next_batch", _bytes_first),
            patching(Flusher, "_send", _takes_its_time),
        ),
        options=DYING,
        set_up=all_of(UNSENT_AT_DEATH, constants(witness, SYNC_IN=0)),
    ),
}
