"""Recovers local-only file data after a restart.

The offline log (`disconnected/`) records the version of each such file; the data is in containers.
A process crash leaves both intact. After a machine crash, either may lack its latest writes:

- ``DataVerifier`` truncates the log at the first change whose file data is missing. So the log
  never has a later change without an earlier one.
- ``open_cache`` selects the containers that the log refers to, adopts files that were being written
  when the process was killed, and quarantines data that belongs to lost changes. After a power
  loss, a file that was written without a sync may contain any part of the writes. No file replaces
  one on the servers unless a seal matches all of it (`client/wholefile/seals.py`).
- ``verify`` checks for damage before anything is sent to the servers.
"""

import logging
from collections.abc import Iterable

from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.messages.meta import Publish
from ...fs.ports import Ports
from ...fs.ports.disk import Disk
from ..cache_format import LOCAL_VERSIONS
from ..takeover_record import StoreRecord
from ..wholefile import adoption, durability
from ..wholefile.ancestors import Ancestor, Ancestors
from ..wholefile.checksums import Seal
from ..wholefile.container import Container, checksum_read
from ..wholefile.container_files import DIRECTORY, is_local_only, quarantined_inode, was_synced
from ..wholefile.directories import set_unreadable_aside
from ..wholefile.idle import AllOrNone, Hoarded
from ..wholefile.offline_work import NamedCopies
from ..wholefile.opening import cluster_of, open_containers, versions_in
from ..wholefile.seals import begins_with, is_sealed, matches_running_seal
from ..wholefile.store import HOARD_MARK, Containers, new_containers
from . import remains
from .disconnected.conflicts import Conflict, Kind
from .disconnected.doubts import forget_in_flight, is_rewrite_unfinished, left_in_flight
from .disconnected.emulator import Emulator
from .disconnected.frames import Writes
from .disconnected.hoarded_copies import HoardedCopies, copies_in
from .disconnected.in_flight import InFlight
from .disconnected.journal import Journal
from .disconnected.local import (
    Local,
    hoard_entries,
    load_local,
    open_local,
    quarantine_log,
    stored_files,
)
from .tree.records import FIRST_LOCAL_INODE, Doubt

log = logging.getLogger(__name__)

WRITTEN = Publish(0, 0, 0, None, 0)
"""The change that will be logged for each file that is written."""


UNSYNCED = "this machine stopped before writes to the file were synced"
UNFINISHED = "the mount ended while a program was replacing the contents of the file"


class DataVerifier:
    """Verifies the file data to which a journal refers."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._found: dict[tuple[int, int], Container] | None = None
        self._files: remains.FilesOnDisk | None = None

    async def verifies(self, writes: Writes, before: Writes) -> bool:
        """Whether the data of all files that these writes change is intact."""
        for inode, version in stored_files(writes, before):
            if not await self._is_intact(inode, version):
                return False
        for copy in copies_in(writes.items()):
            self._files = self._files or remains.FilesOnDisk(self._disk)
            if await self._files.find(copy) is None:
                return False
        return True

    async def _is_intact(self, inode: int, version: int) -> bool:
        if self._found is None:
            self._found = versions_in(self._disk)
        container = self._found.get((inode, version))
        if container is None:
            return False
        try:
            return await checksum_read(container) == container.checksum
        except TideError:
            return False
        finally:
            container.close()


class LoggedWork:
    """Implements ``OfflineWork``."""

    def __init__(self, ports: Ports, local: Local, capacity_bytes: int) -> None:
        self.ancestors = Ancestors(ports.disk, capacity_bytes, local.parts.bases.is_based_on)
        self.copies: NamedCopies = HoardedCopies(local.journal, local.tree)
        self.hoard: Hoarded = AllOrNone(bool(hoard_entries(local.journal)))
        self.stores = local.log.stores
        self.sync = local.journal.sync
        self.needs = local.tree.undo.needs
        self.possibly_lost: list[str] = []
        """The quarantined files that were reported before a machine crash."""
        self._ports = ports
        self._journal = local.journal
        self._tree = local.tree
        self._log = local.log
        self._conflicts = local.conflicts
        self._connectivity = local.connectivity

    def is_offline(self) -> bool:
        return self._connectivity.state.emulates

    def reserve(self) -> None:
        self._log.check_space(WRITTEN)
        self._journal.reserve()

    def report(
        self,
        inode: int,
        path: str,
        detail: str,
        *,
        is_refused: bool = False,
        also: Iterable[str] = (),
    ) -> None:
        """``also``: see ``Conflicts.add``."""
        kind = Kind.REFUSED if is_refused else Kind.DAMAGED
        conflict = Conflict(kind, self._tree.path(inode), path, detail, self._ports.clock.wall_ns())
        log.warning("%s: %s", conflict.path, detail)
        self._conflicts.add(conflict, also)
        try:
            self._journal.commit()
        except TideError as error:  # the next commit includes it
            log.warning("the list of conflicts is not stored yet: %s", error)

    def verified(self) -> None:
        self._conflicts.correct(self.possibly_lost, self._ports.disk.exists)


async def open_cache(ports: Ports, cluster: str, capacity_bytes: int) -> tuple[Local, Containers]:
    """Open the cache directory of a ``coda`` mount for this cluster."""
    disk = ports.disk
    left = ""
    count = 0
    unreadable = set_unreadable_aside(disk)
    is_used = await cluster_of(disk) == cluster
    if not is_used:
        left, count = await quarantine_log(disk)
    contents: durability.LogContents | None = None
    local = await open_local(ports, lambda: contents, DataVerifier(disk).verifies)
    _check_hoard(disk, local)
    if local.journal.is_same_boot:
        remains.protect_uploads(disk, local)
    else:
        await remains.restore_hoard(disk, local)
    work = LoggedWork(ports, local, capacity_bytes)
    containers = await open_containers(disk, cluster, capacity_bytes, work)
    contents = durability.LogContents(containers)
    await _resume(ports, local, containers, work, cluster)
    work.ancestors.tidy(local.conflicts.bases())
    _report_damage(work, local.journal if is_used else None, unreadable)
    if left:
        detail = (
            f"the cache directory belonged to another cluster, and {count} changes in it had not"
            f" reached its servers. {left}.txt in the cache directory describes them"
        )
        work.report(ROOT, left, detail)
    return local, containers


def _report_damage(work: LoggedWork, journal: Journal | None, unreadable: list[str]) -> None:
    """Report the damage that leaves no file in the quarantine. ``journal``: None in a new cache."""
    causes = [f"the directory {path} in the cache is unreadable" for path in unreadable]
    if journal is not None and journal.flaw and not (journal.damage and journal.damage.kept):
        causes.append(f"the offline log is damaged ({journal.flaw})")
    if causes:
        remedy = "Unsent changes may be lost: check your latest changes, and the local disk"
        work.report(ROOT, "", f"{'; '.join(causes)}. {remedy}")


async def inherit_cache(
    ports: Ports, capacity_bytes: int, record: StoreRecord
) -> tuple[Local, Containers]:
    """Read the cache directory of a paused predecessor. It needs no recovery, and is not
    changed."""
    local = await load_local(ports.disk, lambda: durability.LogContents(containers))
    if local.journal.damage is not None or local.journal.flaw:
        raise TideError(Code.CORRUPT, "the journal in the cache directory is damaged")
    _check_hoard(ports.disk, local)
    containers: Containers = new_containers(
        ports.disk, capacity_bytes, LoggedWork(ports, local, capacity_bytes)
    )
    adoption.inherit(containers, record)
    return local, containers


def _check_hoard(disk: Disk, local: Local) -> None:
    """Discard the complete states of the hoard if the cache was used without maintaining them."""
    undo = local.tree.undo
    if undo.covered and not disk.exists(HOARD_MARK):
        undo.drop(undo.groups())
        undo.uncover(undo.covered)


async def _resume(
    ports: Ports, local: Local, containers: Containers, work: LoggedWork, cluster: str
) -> None:
    """Resume from the state that an earlier mount has left."""
    journal = local.journal
    local.connectivity.was_connected = not local.log  # before the leftovers enter the log
    # No program runs yet, so none waits for a lock or edits a conflict copy.
    emulator = Emulator(
        journal, local.parts, ports.clock, ports.disk, lambda _: None, lambda _: None
    )
    in_flight = InFlight(journal, ports.disk)
    buffered = await remains.load_journals(ports.disk, cluster)
    if journal.is_same_boot:
        await remains.log_changes_in_flight(in_flight, local, emulator, containers, buffered)
    else:
        in_flight.forget()
        await remains.drop_torn_copies(local, containers)
    left = Leftovers(
        emulator,
        containers,
        keeps=bool(journal.flaw or (journal.damage and journal.damage.kept)),
        is_same_boot=journal.is_same_boot,
    )
    kept = await left.settle()
    for inode, ours, cause in left.rolled_back:
        detail = (
            f"{cause}. The file has its earlier contents, and the remains of the writes are kept"
            f" as {ours}"
        )
        work.report(inode, ours, detail)
    if kept:
        detail = f"{len(kept)} files were written just before the end of the log was lost"
        more = f", and {len(kept) - 10} more there" if len(kept) > 10 else ""
        work.report(ROOT, kept[0], f"{detail}: {', '.join(kept[:10])}{more}", also=kept)
    if not journal.is_same_boot:
        work.possibly_lost = local.conflicts.reported()
    for ours in local.conflicts.unreported_files(containers.files.quarantined_paths()):
        inode = quarantined_inode(ours)  # unless it is logged, it may be of another cluster
        detail = f"locally written data could not be used. It is in {ours}"
        work.report(inode if local.log.stores(inode) else ROOT, ours, detail)
    if not journal.is_same_boot:
        journal.is_settled = True
        await journal.sync()
        # The lost version numbers are reused for other data.
        await ports.disk.sync_directory(DIRECTORY)
    for inode, *_ in (*stored_files(journal.recent, {}), *copies_in(journal.recent.items())):
        durability.may_be_unsynced(containers, inode)
    forget_in_flight(journal)
    await remains.tidy_journals(ports.disk, in_flight, local, buffered)


class Leftovers:
    """Recovers containers whose version differs from the one in the log."""

    def __init__(
        self, emulator: Emulator, containers: Containers, *, keeps: bool, is_same_boot: bool
    ) -> None:
        """``keeps``: logged changes were lost, so their data may remain and must be preserved.
        ``is_same_boot``: the machine has not rebooted meanwhile."""
        self.rolled_back: list[tuple[int, str, str]] = []
        """The files that were rolled back, each with the quarantine path of its later writes, and
        the cause."""
        self._is_same_boot = is_same_boot
        self._emulator = emulator
        self._tree = emulator.tree
        self._log = emulator.log
        self._containers = containers
        self._index = containers.index
        self._space = containers.space
        self._quarantine = containers.quarantine
        self._keeps = keeps

    async def settle(self) -> list[str]:
        """Adopt, drop or quarantine each container, newest first. Return the quarantine paths."""
        kept = []
        found = [*self._index.local_only(), *self._index.left]
        for container in sorted(found, key=lambda container: container.version, reverse=True):
            try:
                if container.changed:
                    await self._examine(container)
                sent_as = self._sent_as(container)
                if sent_as and self._is_current(container, sent_as):
                    continue
                if not sent_as and await self._is_usable(container):
                    continue
            except TideError as error:
                if not container.file.damage:  # otherwise it is quarantined
                    log.warning("inode %d cannot be logged yet: %s", container.inode, error)
                continue
            self._index.discard_left(container)
            if sent_as:
                self._space.drop(container)
            elif cause := self._cause_of_rollback(container):
                ours = self._quarantine.add(container)
                self.rolled_back.append((container.inode, ours, cause))
            elif self._has_lost_record(container) and (
                container.changed or await self._is_intact(container)
            ):
                kept.append(self._quarantine.add(container))
            else:
                self._space.drop(container)
        return kept

    async def _examine(self, container: Container) -> None:
        """Accept the data of a changed container if a seal covers all of it, and matches."""
        is_intact = await begins_with(container, container.seal)
        if self._is_same_boot and container.seal is not None and not is_intact:
            container.file.lose(
                TideError(Code.CORRUPT, f"the checksum of {container.path} is wrong")
            )
            raise container.file.error()
        if (is_intact and is_sealed(container)) or await matches_running_seal(
            container, is_same_boot=self._is_same_boot
        ):
            self._index.accepted.add(container)

    def _has_lost_record(self, container: Container) -> bool:
        """Whether damage may have removed the file from the log. Without a reboot, nothing else
        loses the record that has given out an inode number."""
        return self._keeps or (self._is_same_boot and self._log.is_future_inode(container.inode))

    async def _is_intact(self, container: Container) -> bool:
        self._space.detach(container)  # or `damage.py` would report what a crash has torn
        return await self._containers.verify(container)

    async def _is_usable(self, container: Container) -> bool:
        inode = self._tree.inode(container.inode)
        is_local = is_local_only(container) or container.inode >= FIRST_LOCAL_INODE
        if inode is None:
            return not is_local  # see `recovery.py`
        if not inode.links or self._cause_of_rollback(container):
            return False  # an unlinked file ends with the process that had it open
        doubt = self._doubt_of(container)
        if container.version == inode.data_version or (doubt and doubt.origin):
            if container.changed:
                await self._take_over(container)
            return True
        if self._index.has(container.inode, inode.data_version):
            return not is_local
        if not is_local and inode.data_version <= LOCAL_VERSIONS:
            return True
        await self._take_over(container)  # that version was changed in place into this one
        return True

    def _doubt_of(self, container: Container) -> Doubt | None:
        """The requests in flight for a container. Unverified data may not be what was sent."""
        if not container.changed:
            return None
        kv = self._tree.kv
        has_upload = self._is_same_boot and container in self._index.accepted
        return left_in_flight(
            kv, container.inode, container.version, container.size, has_upload=has_upload
        )

    def _sent_as(self, container: Container) -> int:
        """The remote data version of a container's data; 0: it was not sent."""
        if container.changed or self._log.stores(container.inode):
            return 0
        return self._tree.sent_as(container.inode, container.version)

    def _is_current(self, container: Container, sent_as: int) -> bool:
        """Whether a sent container is still current, and only its name is stale; if so, rename
        it."""
        inode = self._tree.inode(container.inode)
        if inode is None or inode.data_version != sent_as:
            return False
        self._containers.settle(container, sent_as, container.checksum)
        return True

    def _cause_of_rollback(self, container: Container) -> str:
        """Why the writes in a container must not replace the version in the log; empty: they may.
        They always do if that version exists nowhere else."""
        inode = self._tree.inode(container.inode)
        if inode is None or not inode.links:
            return ""
        version = inode.data_version
        is_cached = self._index.has(container.inode, version)
        if version > LOCAL_VERSIONS and not is_cached:
            return ""
        if not container.changed:  # the log has lost its close
            is_lost = is_local_only(container) and version <= LOCAL_VERSIONS
            return UNSYNCED if is_lost and not self._is_same_boot else ""
        is_new = not inode.size and container.version == version
        if not (self._is_same_boot or is_new or was_synced(container)):
            return UNSYNCED  # the container may hold any part of the changes
        doubt = self._doubt_of(container)
        is_rewrite = is_rewrite_unfinished(self._tree.kv, container.inode)
        return UNFINISHED if is_rewrite and not (doubt and doubt.origin) else ""

    async def _take_over(self, container: Container) -> None:
        """Adopt a file that was being written in place at a process or machine crash. As on a local
        disk, the file contains what was written."""
        container.take_file()
        checksum = await checksum_read(container)
        is_verified = container in self._index.accepted
        if not container.changed:
            named = Seal(container.version_size, container.checksum)
            is_verified = container.size == named.size and await begins_with(container, named)
        inode = container.inode
        version = container.version
        size = container.size
        if not self._is_as_before(Ancestor(inode, version, size, checksum)):
            doubt = self._doubt_of(container)
            reply = self._emulator.store(
                inode,
                size,
                container.data.bytes,
                None,
                doubt.origin if doubt else None,
                doubt=doubt,
                is_append=doubt is not None and doubt.append_at is not None,
                is_verified=is_verified,
            )
            version = reply.attributes.data_version
        self._index.discard_left(container)
        self._containers.settle(container, version, checksum)
        self._containers.prefer(container)
        container.file.release()

    def _is_as_before(self, found: Ancestor) -> bool:
        """Whether the crash came before any byte changed, so that no conflict is possible."""
        ancestors = self._containers.ancestors
        inode = self._tree.inode(found.inode)
        is_current = inode is not None and inode.data_version == found.version
        return is_current and ancestors is not None and ancestors.has(found)


async def verify(containers: Containers) -> None:
    """Verify all local-only data. Damaged files are quarantined and reported."""
    for container in containers.index.local_only():
        if container.verified or container is not containers.newest(container.inode):
            continue
        containers.enter(container)
        try:
            await containers.verify(container)
        except TideError as error:  # its first read verifies it
            log.info("inode %d is not verified yet: %s", container.inode, error)
        finally:
            containers.leave(container)
    if containers.offline is not None:
        containers.offline.verified()
