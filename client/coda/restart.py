"""Bytes that only this machine has, after a restart.

The offline log (`disconnected/`) says at which version each such file is; the bytes are
in containers. A kill leaves both as they were. When the machine stops, either may lack its end:

- ``Witness`` ends the log where the bytes of a file are missing. So the log never has a later
  change without an earlier one.
- ``open_here`` chooses the containers that the log knows, takes over what was being written when
  the process was killed, and keeps aside what belongs to lost changes. After a power cut a file
  that was written without a sync may have any part of it. It never replaces one that the servers
  have.
- ``verify`` looks for damage before anything is sent to the servers.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial

from ...fs.errors import TideError
from ...fs.messages.meta import Publish
from ...fs.ports import Ports
from ...fs.ports.disk import Disk
from ..wholefile.container import Container, checksum_read
from ..wholefile.idle import AllOrNone
from ..wholefile.store import (
    DIRECTORY,
    Containers,
    cluster_of,
    is_only_here,
    open_containers,
    versions_in,
    was_synced,
)
from .contents.ancestors import Ancestor, Ancestors
from .disconnected.conflicts import Conflict, Kind
from .disconnected.emulator import Emulator
from .disconnected.frames import Writes
from .disconnected.hoard_list import hoard_entries
from .disconnected.local import Local, open_local, set_log_aside, stored_files
from .disconnected.records import FIRST_LOCAL_INODE, LOCAL_VERSIONS

log = logging.getLogger(__name__)

WRITTEN = Publish(0, 0, 0, None, 0)
"""The change that will be logged for each file that is written."""


class Witness:
    """Vouches for the bytes to which a journal refers."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._found: dict[tuple[int, int], Container] | None = None

    async def vouches(self, writes: Writes, before: Writes) -> bool:
        """Whether the bytes of all files are there that these writes change."""
        for inode, version in stored_files(writes, before):
            if not await self._is_there(inode, version):
                return False
        return True

    async def _is_there(self, inode: int, version: int) -> bool:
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


async def open_here(ports: Ports, cluster: str, capacity_bytes: int) -> tuple[Local, Containers]:
    """Open the directory of a mount that works without servers, as the directory of this
    cluster."""
    disk, left, count = ports.disk, "", 0
    if await cluster_of(disk) != cluster:
        left, count = await set_log_aside(disk)
    local = await open_local(ports, Witness(disk).vouches)
    ancestors = Ancestors(disk, capacity_bytes, local.log.is_based_on)
    hoard = AllOrNone(bool(hoard_entries(local.journal)))  # until the first walk finds its files
    containers = await open_containers(
        disk, cluster, capacity_bytes, local.log.stores, ancestors, hoard
    )
    await _resume(ports, local, containers)
    ancestors.tidy(local.conflicts.bases())
    if left:
        detail = (
            f"the cache folder was that of another cluster, and {count} changes in it had not"
            f" reached its servers. {left}.txt in the cache folder describes them"
        )
        _tell(ports, local, "/", left, detail)
    return local, containers


def _tell(
    ports: Ports,
    local: Local,
    path: str,
    ours: str,
    detail: str,
    also: Iterable[str] = (),
    kind: Kind = Kind.DAMAGED,
) -> None:
    log.warning("%s: %s", path, detail)
    local.conflicts.add(Conflict(kind, path, ours, detail, ports.clock.wall_ns()), also)
    try:
        local.journal.commit()
    except TideError as error:  # the next commit has it, too
        log.warning("the list of conflicts is not stored yet: %s", error)


async def _resume(ports: Ports, local: Local, containers: Containers) -> None:
    """Go on with what an earlier mount has left."""
    journal = local.journal
    journal.contents = containers
    journal.make_space = containers.make_space

    def reserve() -> None:
        local.log.check_space(WRITTEN)
        journal.reserve()

    containers.reserve = reserve
    containers.sync_log = journal.sync

    def damaged(container: Container, ours: str) -> None:
        detail = f"what was written here is damaged on this machine's disk. It is kept as {ours}"
        _tell(ports, local, local.tree.path(container.inode), ours, detail)

    def outdated(container: Container, ours: str) -> None:
        detail = (
            "it was changed elsewhere after somebody here had written and synced what could not be"
            f" published any more. That is kept as {ours}"
        )
        _tell(ports, local, local.tree.path(container.inode), ours, detail)

    def refused(container: Container, ours: str, reason: str) -> None:
        detail = f"synced writes could not be published ({reason}). They are kept as {ours}"
        _tell(ports, local, local.tree.path(container.inode), ours, detail, kind=Kind.REFUSED)

    containers.damaged, containers.outdated, containers.refused = damaged, outdated, refused
    emulator = Emulator(journal, local.tree, local.log, ports.clock, ports.disk)
    left = Leftovers(
        emulator,
        containers,
        keeps=bool(journal.damage and journal.damage.kept),
        is_same_boot=journal.is_same_boot,
    )
    kept = await left.settle()
    for inode, ours in left.unsynced:
        detail = (
            "this machine stopped while the file was written and before it was synced. The file is"
            f" as it was before, and what is left of that is kept as {ours}"
        )
        _tell(ports, local, local.tree.path(inode), ours, detail)
    if kept:
        detail = f"{len(kept)} files were written just before the end of the log was lost"
        more = f", and {len(kept) - 10} more there" if len(kept) > 10 else ""
        _tell(ports, local, "/", kept[0], f"{detail}: {', '.join(kept[:10])}{more}", also=kept)
    if not journal.is_same_boot:
        containers.checked = partial(
            local.conflicts.correct, local.conflicts.told(), ports.disk.exists
        )
    for ours in local.conflicts.untold(containers.kept_aside()):
        _tell(ports, local, "/", ours, f"what was written here could not be used. It is in {ours}")
    if not journal.is_same_boot:
        journal.is_settled = True
        await journal.sync()
        # The versions that were lost are given out again, to other bytes.
        await ports.disk.sync_directory(DIRECTORY)
    for inode, _ in stored_files(journal.recent, {}):
        containers.may_be_unsynced(inode)


class Leftovers:
    """Containers that do not have the version that the log knows."""

    def __init__(
        self, emulator: Emulator, containers: Containers, *, keeps: bool, is_same_boot: bool
    ) -> None:
        """``keeps``: logged changes were lost, so there may be bytes that belong to them.
        ``is_same_boot``: whether the machine has not stopped meanwhile."""
        self.unsynced: list[tuple[int, str]] = []
        """Files that have their earlier content, and where what was written later is kept aside."""
        self._is_same_boot = is_same_boot
        self._emulator = emulator
        self._containers = containers
        self._keeps = keeps

    async def settle(self) -> list[str]:
        """Decide about each of them, the newest first. The paths of those that are kept aside."""
        kept = []
        found = [*self._containers.only_here(), *self._containers.left]
        for container in sorted(found, key=lambda one: one.version, reverse=True):
            try:
                sent_as = self._sent_as(container)
                if sent_as and self._is_current(container, sent_as):
                    continue
                if not sent_as and await self._is_of_use(container):
                    continue
            except TideError as error:
                log.warning("inode %d cannot be logged yet: %s", container.inode, error)
                continue
            if container in self._containers.left:
                self._containers.left.remove(container)
            if sent_as:
                self._containers.drop(container)
            elif self._was_unsynced(container):
                ours = self._containers.set_aside(container)
                self.unsynced.append((container.inode, ours))
            elif self._keeps and (container.changed or await self._containers.verify(container)):
                kept.append(self._containers.set_aside(container))
            else:
                self._containers.drop(container)
        return kept

    async def _is_of_use(self, container: Container) -> bool:
        inode = self._emulator.tree.inode(container.inode)
        is_local = is_only_here(container) or container.inode >= FIRST_LOCAL_INODE
        if inode is None:
            return not is_local  # see `recovery.py`
        if not inode.links or self._was_unsynced(container):
            return False  # without a name it is gone with the process that had it open
        if container.version == inode.data_version:
            if container.changed:
                await self._take_over(container)
            return True
        if self._containers.has(container.inode, inode.data_version):
            return not is_local
        if not is_local and inode.data_version <= LOCAL_VERSIONS:
            return True
        await self._take_over(container)  # that version was changed in place, and became this one
        return True

    def _sent_as(self, container: Container) -> int:
        """The data version that its bytes have got on the servers, 0: they have not got them."""
        if container.changed or self._emulator.log.stores(container.inode):
            return 0
        return self._emulator.tree.sent_as(container.inode, container.version)

    def _is_current(self, container: Container, sent_as: int) -> bool:
        """Of one that the servers have got: whether the file is still like that, and only the name
        of the container was old."""
        inode = self._emulator.tree.inode(container.inode)
        if inode is None or inode.data_version != sent_as:
            return False
        self._containers.settle(container, sent_as, container.checksum)
        return True

    def _was_unsynced(self, container: Container) -> bool:
        """Whether the machine stopped before these changes were synced, and the servers have the
        content that the log knows. Any part of the changes may be there."""
        inode = self._emulator.tree.inode(container.inode)
        if self._is_same_boot or inode is None or not inode.links:
            return False
        version = inode.data_version
        if version > LOCAL_VERSIONS or self._containers.has(container.inode, version):
            return False
        if not container.changed:
            return is_only_here(container)
        is_new = not inode.size and container.version == version
        return not (is_new or was_synced(container))

    async def _take_over(self, container: Container) -> None:
        """A file was being written, in place, when the process was killed or the machine stopped.
        As on a local disk, it has what was written."""
        container.take_file()
        checksum = await checksum_read(container)
        inode, version, size = container.inode, container.version, container.size
        if not self._is_as_before(Ancestor(inode, version, size, checksum)):
            reply = self._emulator.store(inode, size, container.data.bytes, None, may_be_sent=True)
            version = reply.attributes.data_version
        if container in self._containers.left:
            self._containers.left.remove(container)
        self._containers.settle(container, version, checksum)
        self._containers.prefer(container)
        container.close()

    def _is_as_before(self, found: Ancestor) -> bool:
        """Whether the end came before any byte was changed: then others cannot conflict with it."""
        ancestors, inode = self._containers.ancestors, self._emulator.tree.inode(found.inode)
        is_current = inode is not None and inode.data_version == found.version
        return is_current and ancestors is not None and ancestors.has(found)


async def verify(containers: Containers) -> None:
    """Check everything that only this machine has. What is damaged is kept aside, and told."""
    for container in containers.only_here():
        if container.verified or container is not containers.newest(container.inode):
            continue
        containers.enter(container)
        try:
            await containers.verify(container)
        finally:
            containers.leave(container)
    containers.checked()
