"""Opens the state that a mount stores locally for disconnected operation."""

import os
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from ....fs.attributes import Kind as FileKind
from ....fs.codec import pack, unpack
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Change, Publish
from ....fs.ports import Ports
from ....fs.ports.disk import Disk
from ....fs.ports.replace_file import replace_file
from ....metaserver.state import keys
from ....metaserver.state.tables.inode import decoded
from ...cache_format import LOCAL_VERSIONS, QUARANTINE
from ...servers.leader_clock import LeaderClock
from ...servers.metaserver import MetaClient
from ..tree import records
from ..tree.records import HISTORY, ORDER, SKEW, HoardEntry, entry_given_by
from ..tree.tree import Tree
from .assembly import assemble
from .conflicts import Conflict, Conflicts, Kind, RemoteEntry
from .connectivity import Connectivity, Order
from .forked_sets import ForkedSets
from .frames import Writes
from .inode_numbers import InodeNumbers
from .journal import ExternalContents, Journal, Verifier, always
from .local_parts import LocalParts
from .migration import add_back_references
from .mount_parts import MountParts
from .offline_log import OfflineLog
from .phases import State
from .salvage import described, unused_changes
from .servers import DisconnectableServers


def hoard_entries(journal: Journal) -> list[HoardEntry]:
    """The list, the highest priority first."""
    packed = journal.get(records.HOARDED)
    entries = [] if packed is None else unpack(packed)
    return [
        HoardEntry(os.fsdecode(path), priority, recursive)
        for path, priority, recursive, *_ in entries
    ]


def put_hoard_entries(journal: Journal, entries: Iterable[HoardEntry]) -> None:
    """Replace the list. The caller commits."""
    ordered = sorted(entries, key=lambda entry: (-entry.priority, entry.path))
    rows = [(os.fsencode(entry.path), entry.priority, entry.recursive) for entry in ordered]
    journal.put(records.HOARDED, pack(rows))


JOURNAL = "journal"

SKEW_STORED_NS = 50 * 10**6
"""A smaller change of the skew is not worth a write to the journal."""


class Local(NamedTuple):
    """The state in the cache directory of a mount, apart from its containers."""

    journal: Journal
    parts: LocalParts
    """The tree and the log, and the parts that change them."""
    tree: Tree
    log: OfflineLog
    conflicts: Conflicts
    connectivity: Connectivity
    """It is in memory only, and counts as connected until ``servers`` is called."""

    @property
    def order(self) -> Order:
        """The stored connectivity override."""
        stored = self.journal.get(ORDER)
        return next((order for order in Order if order.value.encode() == stored), Order.NONE)

    def store_order(self, order: Order) -> None:
        """Store a connectivity override for later mounts, with the next journal commit."""
        self.journal.put(ORDER, order.value.encode())

    def predates(self, history: int | None) -> bool:
        """Whether the cache belongs to a history other than the servers'; None: not known."""
        stored = self.journal.get(HISTORY)
        return history is not None and history != (0 if stored is None else unpack(stored))

    def store_history(self, history: int) -> None:
        """Store the history to which the cache belongs, with the next journal commit."""
        self.journal.put(HISTORY, pack(history))

    @property
    def skew_ns(self) -> int:
        """The stored ``LeaderClock.skew_ns``, for a mount that starts offline."""
        stored = self.journal.get(SKEW)
        return 0 if stored is None else int(unpack(stored))

    def follow(self, clock: LeaderClock) -> None:
        """Give a clock the stored skew, and store those that it finds."""
        clock.assume(self.skew_ns)
        clock.watchers.append(self._store_skew)
        self._store_skew(clock.skew_ns)

    def _store_skew(self, skew_ns: int) -> None:
        if abs(skew_ns - self.skew_ns) > SKEW_STORED_NS:
            self.journal.put(SKEW, pack(skew_ns))

    def servers(
        self,
        ports: Ports,
        remote: MetaClient,
        mount: Callable[[], MountParts],
        history: int | None = None,
    ) -> DisconnectableServers:
        """Wrap ``remote`` so that the emulator can stand in for it. ``history``: that of the
        servers, if one has replied."""
        if history is not None and self.predates(history) and not self.tree.count:
            self.store_history(history)  # a new cache has nothing to compare
        now_ns = ports.clock.monotonic_ns()
        state = State.CONNECTED
        if not remote.is_linked or self.order is Order.DISCONNECT or self.predates(history):
            state = State.DISCONNECTED
        elif self.order is Order.WEAK:
            state = State.WEAK
        elif self.log:
            state = State.REINTEGRATING
        self.connectivity.start(now_ns, state)
        self.connectivity.order = self.order
        numbers = InodeNumbers(self.journal)
        forked = ForkedSets(self.conflicts, self.log, numbers)
        edited = partial(self._note_edit, numbers)
        return assemble(
            remote,
            ports,
            self.journal,
            self.parts,
            self.connectivity,
            numbers,
            forked,
            edited,
            mount,
        )

    def _note_edit(self, numbers: InodeNumbers, request: Change[Any]) -> None:
        """Mark the conflicts to whose local version a new change adds data or a name. Such an edit
        is sent like the offline changes before it, and becomes part of the recorded version."""
        if self.conflicts.is_empty:
            return
        given = entry_given_by(request)
        written = self.tree.names_of(request.inode) if isinstance(request, Publish) else []
        for entry in [given] if given else written:
            files = self.log.file_set(entry)
            above = map(self.tree.entry, self.tree.upwards(entry[0]))
            for directory, name in filter(None, (entry, files and files.main, *above)):
                remote_name = self.log.remote_name(directory, name)
                self.conflicts.edited(RemoteEntry(numbers.to_remote(directory), remote_name))


def local_in(journal: Journal) -> Local:
    """The state in a loaded journal."""
    connectivity = Connectivity(0)
    parts = LocalParts(journal, lambda: journal.unlogged() if connectivity.emulates else ())
    return Local(journal, parts, parts.tree, parts.log, Conflicts(journal), connectivity)


async def load_local(
    disk: Disk, contents: Callable[[], ExternalContents | None], verifier: Verifier = always
) -> Local:
    """Read the journal and its tables. Nothing is committed before ``Journal.begin``."""
    journal = Journal(disk, JOURNAL, contents)
    await journal.load(verifier)
    add_back_references(journal, has_format_1=journal.has_format_1)
    return local_in(journal)


async def open_local(
    ports: Ports, contents: Callable[[], ExternalContents | None], verifier: Verifier = always
) -> Local:
    """Open the journal and its tables. ``contents`` and ``verifier``: see ``Journal``. After a
    machine crash, the caller must still complete recovery."""
    local = await load_local(ports.disk, contents, verifier)
    journal = local.journal
    journal.is_settled = journal.is_same_boot
    if journal.damage is not None and journal.damage.kept:
        await _report(ports.disk, local, journal.damage.kept, ports.clock.wall_ns())
    await journal.begin()
    return local


def stored_files(writes: Writes, before: Writes) -> list[tuple[int, int]]:
    """The inode and data version of each file to which these writes give local-only data.
    ``before``: the earlier writes."""
    found = []
    for key, packed in writes.items():
        if key[:1] != keys.INODE or packed is None:
            continue
        inode = decoded(packed)
        known = before.get(key)
        if inode.kind is not FileKind.FILE or inode.data_version <= LOCAL_VERSIONS:
            continue
        if known is None or decoded(known).data_version != inode.data_version:
            found.append((inode.number, inode.data_version))
    return found


async def quarantine_log(disk: Disk) -> tuple[str, int]:
    """Clear the journal before the directory is used for another cluster. If it has unsent changes
    or conflicts, quarantine it. Return its path and the number of lines in its description."""
    if not disk.exists(JOURNAL):
        return "", 0
    lines = []
    try:
        local = await load_local(disk, lambda: None)
        lines += [described(change, local.tree) for _, change in local.log.all()]
        lines += [
            f"conflict: {conflict.path}: {conflict.detail}" for _, conflict in local.conflicts.all()
        ]
    except TideError as error:
        lines.append(str(error))
    if not lines:
        disk.remove(JOURNAL)
        return "", 0
    disk.make_directory(QUARANTINE)
    paths = (f"{QUARANTINE}/journal-of-another-cluster.{number}" for number in count(1))
    path = next(path for path in paths if not disk.exists(path))
    await replace_file(disk, f"{path}.txt", [_lines(lines)])
    disk.rename(JOURNAL, path)
    await disk.sync_directory("")
    return path, len(lines)


async def _report(disk: Disk, local: Local, kept: str, now_ns: int) -> None:
    """Describe the changes in a quarantined, damaged journal in a file beside it, and add a
    conflict."""
    changes = await unused_changes(disk, kept)
    lines = _lines([described(change, local.tree) for _, change in changes])
    await replace_file(disk, f"{kept}.txt", [lines])
    detail = (
        f"the offline log was damaged: {len(changes)} unsent changes could not be"
        f" applied. {kept}.txt in the cache directory describes them"
    )
    local.conflicts.add(Conflict(Kind.DAMAGED, "/", kept, detail, now_ns))


def _lines(lines: Sequence[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode(errors="backslashreplace")


async def check_cluster(disk: Disk, known: str, found: str) -> None:
    """Raise FOREIGN_FOLDER if the servers belong to cluster ``found`` while the cache has unsent
    changes or conflicts of cluster ``known``."""
    if found == known or not disk.exists(JOURNAL):
        return
    local = await load_local(disk, lambda: None)
    changes = len(local.log)
    conflicts = len(list(local.conflicts.all()))
    if changes or conflicts:
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"the servers belong to cluster {found}, but on this mount point {changes:,} changes"
            f" and {conflicts:,} conflicts of cluster {known} are only on this machine: mount that"
            " cluster here to send them, or choose another cache directory (-o cache_dir=)",
        )
