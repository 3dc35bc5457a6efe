"""Opens the state that a mount stores locally for disconnected operation."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from typing import NamedTuple

from ....fs.attributes import Kind as FileKind
from ....fs.codec import pack, unpack
from ....fs.errors import Code, TideError
from ....fs.ports import Ports
from ....fs.ports.disk import Disk
from ....fs.ports.replace_file import replace_file
from ....metaserver.state import keys
from ....metaserver.state.tables.inode import decoded
from ...servers.metaserver import MetaClient
from .conflicts import Conflict, Conflicts, Kind
from .connectivity import Connectivity, Order, State
from .emulator import Emulator
from .frames import Writes
from .inode_numbers import InodeNumbers
from .journal import Journal, Verifier, always
from .offline_log import OfflineLog
from .records import HISTORY, LOCAL_VERSIONS, ORDER
from .salvage import QUARANTINE, described, unused_changes
from .servers import DisconnectableServers, MountParts
from .tree import Tree

JOURNAL = "journal"


class Local(NamedTuple):
    """The state in the cache directory of a mount, apart from its containers."""

    journal: Journal
    tree: Tree
    log: OfflineLog
    conflicts: Conflicts

    @property
    def order(self) -> Order:
        """The stored connectivity override."""
        stored = self.journal.get(ORDER)
        return next((one for one in Order if one.value.encode() == stored), Order.NONE)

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
        connectivity = Connectivity(now_ns, state)
        connectivity.order = self.order
        return DisconnectableServers(
            remote,
            Emulator(self.journal, self.tree, self.log, ports.clock, ports.disk),
            connectivity,
            InodeNumbers(self.journal),
            ports.clock,
            self.journal,
            mount,
        )


async def load_local(ports: Ports, verifier: Verifier = always) -> Local:
    """Read the journal and its tables. Nothing is committed before ``Journal.begin``."""
    journal = Journal(ports.disk, JOURNAL)
    await journal.load(verifier)
    tree = Tree(journal)
    return Local(journal, tree, OfflineLog(journal, tree), Conflicts(journal))


async def open_local(ports: Ports, verifier: Verifier = always) -> Local:
    """Open the journal and its tables. ``verifier``: see ``Journal.load``. After a machine crash,
    the caller must still complete recovery."""
    local = await load_local(ports, verifier)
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
        inode, known = decoded(packed), before.get(key)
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
        journal = Journal(disk, JOURNAL)
        await journal.load()
        tree = Tree(journal)
        lines += [described(change, tree) for _, change in OfflineLog(journal, tree).all()]
        lines += [f"conflict: {one.path}: {one.detail}" for _, one in Conflicts(journal).all()]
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
    journal = Journal(disk, JOURNAL)
    await journal.load()
    changes, conflicts = (
        len(OfflineLog(journal, Tree(journal))),
        len(list(Conflicts(journal).all())),
    )
    if changes or conflicts:
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"the servers belong to cluster {found}, but on this mount point {changes:,} changes"
            f" and {conflicts:,} conflicts of cluster {known} are only on this machine: mount that"
            " cluster here to send them, or choose another cache directory (-o cache_dir=)",
        )
