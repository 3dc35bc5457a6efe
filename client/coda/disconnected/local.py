"""Opens what this machine has stored for disconnected operation."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import NamedTuple

from ....fs.attributes import Kind as FileKind
from ....fs.errors import Code, TideError
from ....fs.ports import Ports
from ....fs.ports.disk import Disk
from ....fs.ports.replace_file import replace_file
from ....metaserver.state import keys
from ....metaserver.state.tables.inode import decoded
from .change_log import ChangeLog
from .conflicts import Conflict, Conflicts, Kind
from .connectivity import Connectivity, Order, State
from .emulator import Emulator
from .frames import Writes
from .inode_numbers import Numbers
from .journal import Journal, Vouched, always
from .records import LOCAL_VERSIONS, ORDER
from .salvage import ASIDE, described, unused_changes
from .servers import DisconnectableServers, RemoteServers
from .tree import Tree

JOURNAL = "journal"


class Local(NamedTuple):
    """What there is in the directory of a mount, beside its containers."""

    journal: Journal
    tree: Tree
    log: ChangeLog
    conflicts: Conflicts

    @property
    def order(self) -> Order:
        """The last order that was stored."""
        stored = self.journal.get(ORDER)
        return next((one for one in Order if one.value.encode() == stored), Order.NONE)

    def store_order(self, order: Order) -> None:
        """Keep an order for later mounts, with the next commit of the journal."""
        self.journal.put(ORDER, order.value.encode())

    def servers(self, ports: Ports, remote: RemoteServers) -> DisconnectableServers:
        """``remote``, or this machine in its place."""
        now_ns = ports.clock.monotonic_ns()
        state = State.CONNECTED
        if not remote.is_linked or self.order is Order.DISCONNECT:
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
            Numbers(self.journal),
            ports.clock,
            self.journal,
        )


async def open_local(ports: Ports, vouched: Vouched = always) -> Local:
    """Open the journal, and the tables in it. ``vouched``: see ``Journal.load``. If the machine has
    stopped, the journal is not settled yet."""
    journal = Journal(ports.disk, JOURNAL)
    await journal.load(vouched)
    journal.is_settled = journal.is_same_boot
    tree = Tree(journal)
    local = Local(journal, tree, ChangeLog(journal, tree), Conflicts(journal))
    if journal.damage is not None and journal.damage.kept:
        await _tell(ports.disk, local, journal.damage.kept, ports.clock.wall_ns())
    await journal.begin()
    return local


def stored_files(writes: Writes, before: Writes) -> list[tuple[int, int]]:
    """The files that get bytes by these writes which only this machine has: inode and data version.
    ``before``: what was written earlier."""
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


async def set_log_aside(disk: Disk) -> tuple[str, int]:
    """The directory is for another cluster from now on. If there are changes that no server has, or
    conflicts, the log is kept for people: where, and how many lines describe it."""
    if not disk.exists(JOURNAL):
        return "", 0
    lines = []
    try:
        journal = Journal(disk, JOURNAL)
        await journal.load()
        tree = Tree(journal)
        lines += [described(change, tree) for _, change in ChangeLog(journal, tree).all()]
        lines += [f"conflict: {one.path}: {one.detail}" for _, one in Conflicts(journal).all()]
    except TideError as error:
        lines.append(str(error))
    if not lines:
        disk.remove(JOURNAL)
        return "", 0
    disk.make_directory(ASIDE)
    paths = (f"{ASIDE}/journal-of-another-cluster.{number}" for number in count(1))
    path = next(path for path in paths if not disk.exists(path))
    await replace_file(disk, f"{path}.txt", [_lines(lines)])
    disk.rename(JOURNAL, path)
    await disk.sync_directory("")
    return path, len(lines)


async def _tell(disk: Disk, local: Local, kept: str, now_ns: int) -> None:
    """Changes are in a damaged journal that was kept: describe them beside it, and in the list of
    conflicts."""
    changes = await unused_changes(disk, kept)
    lines = _lines([described(change, local.tree) for _, change in changes])
    await replace_file(disk, f"{kept}.txt", [lines])
    detail = (
        f"the log of changes was damaged: {len(changes)} changes that no server has could not be"
        f" carried out. {kept}.txt in the cache folder describes them"
    )
    local.conflicts.add(Conflict(Kind.DAMAGED, "/", kept, detail, now_ns))


def _lines(lines: Sequence[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode(errors="backslashreplace")


async def check_cluster(disk: Disk, known: str, found: str) -> None:
    """The servers are of the cluster ``found``, and what is here is of ``known``. FOREIGN_FOLDER if
    there are changes that no server has, or conflicts."""
    if found == known or not disk.exists(JOURNAL):
        return
    journal = Journal(disk, JOURNAL)
    await journal.load()
    changes, conflicts = len(ChangeLog(journal, Tree(journal))), len(list(Conflicts(journal).all()))
    if changes or conflicts:
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"the servers are of cluster {found}, and on this mount point {changes:,} changes and"
            f" {conflicts:,} conflicts of cluster {known} are only on this machine: mount that"
            " cluster here to send them, or choose another folder for this one (-o cache_dir=)",
        )
