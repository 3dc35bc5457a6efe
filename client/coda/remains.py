"""Finds what a connected mount has left at a crash, so that the next mount can start offline.

After a kill, the buffered changes and those in flight enter the offline log, as at a disconnection
(`disconnected/in_flight.py`). After a power loss, the hoard returns to the copies that the journal
records (`disconnected/hoarded_copies.py`). Only the servers then know which buffered changes they
lack, so those are sent like the journal of any other mount.
"""

import logging
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ..cache_format import CopyId
from ..journal.directory import JournalFiles, all_journals
from ..journal.reader import JournalContents, load
from ..modlog.log import SentBatch
from ..wholefile.checksums import SPARSE, Seal, checksum_of_all
from ..wholefile.container import Container, copy_into, sum_of
from ..wholefile.container_files import (
    DIRECTORY,
    KEPT,
    OPEN,
    is_local_only,
    parts_of,
    path_of,
    seal_path,
)
from ..wholefile.store import Containers, new_containers
from .disconnected.doubts import left_uploads
from .disconnected.emulator import Emulator
from .disconnected.hoarded_copies import HoardedCopies, copies_in
from .disconnected.in_flight import Buffered, InFlight, LeftBatch, last_writes
from .disconnected.inode_numbers import InodeNumbers
from .disconnected.local import Local
from .disconnected.log_writer import take_over
from .tree import records
from .tree.records import Doubt, Origin

log = logging.getLogger(__name__)

# --- after a kill


def protect_uploads(disk: Disk, local: Local) -> None:
    """Name the containers that were being uploaded like those with offline writes, which the file
    cache retains when it is opened."""
    for inode, upload in left_uploads(local.journal):
        path = upload.path
        if upload.origin and path and not path.startswith((KEPT, OPEN)) and disk.exists(path):
            number = int(path.rpartition(".")[2], 16)
            kept = path_of(f"{OPEN}.", (inode, upload.origin.data_version, number))
            if upload.checksum:
                seal = Seal(upload.size, int(upload.checksum, 16))
                with suppress(TideError):  # the data then counts as unverified
                    disk.open(seal_path(kept, seal), create=True).close()
            disk.rename(path, kept)


async def log_changes_in_flight(
    in_flight: InFlight,
    local: Local,
    emulator: Emulator,
    containers: Containers,
    journals: Iterable[tuple[JournalFiles, JournalContents]],
) -> None:
    """Move the buffered changes and those in flight to the offline log, in one commit."""
    _show_finished_uploads(local, containers)
    # A request whose caller was interrupted can be older than changes that are in the log.
    requests = [sent for sent in in_flight.left_requests() if sent.log_end == local.log.end]
    left = [await in_flight.left_batch(), *(_take_buffered(in_flight, *one) for one in journals)]
    batches = [batch for batch in left if batch is not None]
    for batch in batches:
        _log_batch(batch, local, emulator, containers)
    for sent in requests:
        try:
            emulator.log_in_doubt(sent.request, Doubt([sent.attempt]))
        except TideError as error:  # the servers have refused it too, or the tree has it
            log.info("a change that was in flight is not repeated: %s", error)
    sessions = [sent.attempt.mutation.session for sent in requests]
    sessions += [batch.session for batch in batches if batch.sent.changes]
    progress = local.parts.send_progress
    if sessions and local.log and not progress.sender:
        progress.set_sender(max(sessions))  # it is closed first, so that nothing arrives late
    in_flight.forget()
    in_flight.commit()


async def load_journals(disk: Disk, cluster: str) -> list[tuple[JournalFiles, JournalContents]]:
    """The readable write-back journals in a cache directory, whose lock the caller has."""
    found = []
    with suppress(TideError):  # `client/journal/recovery.py` reports it
        for files in all_journals(disk):
            if files.cluster == cluster:
                found.append((files, await load(files)))
    return found


def _take_buffered(
    in_flight: InFlight, files: JournalFiles, contents: JournalContents
) -> LeftBatch | None:
    """None if there are no changes, or if an earlier mount has left them to the servers' answer."""
    buffered = in_flight.buffered(files.id)
    changes = contents.unsent(buffered.position)
    if not changes or contents.is_damaged or buffered.is_outdated:
        return None
    in_doubt = buffered.changes if changes[0].position == buffered.position else 0
    in_flight.set_buffered(files.id, Buffered(changes[-1].position + 1))
    written = {
        inode: b"".join(data for _, data in change.pieces) if change.file else change.payload
        for inode, change in last_writes(changes).items()
    }
    sent = SentBatch(buffered.log, buffered.batch, in_doubt)
    return LeftBatch(buffered.session, changes, sent, written)


async def tidy_journals(
    disk: Disk,
    in_flight: InFlight,
    local: Local,
    journals: Sequence[tuple[JournalFiles, JournalContents]],
) -> None:
    """Remove the write-back journals whose changes the cache has. The others are sent later, also
    if this mount is killed."""
    for files, contents in journals:
        position = in_flight.buffered(files.id).position
        if contents.unsent(position) or contents.unsaved() or contents.is_damaged:
            in_flight.set_buffered(files.id, Buffered(position, is_outdated=True))
            in_flight.commit()
        else:
            with suppress(TideError):
                if contents.records:
                    await local.journal.sync()
                await files.remove_durably()
    with suppress(TideError):
        in_flight.forget_buffered(but={files.id for files in all_journals(disk)})


def _show_finished_uploads(local: Local, containers: Containers) -> None:
    """A container gets the name of its new version just before the journal does."""
    merger = local.parts.merger
    undo = local.tree.undo
    for inode, upload in left_uploads(local.journal):
        newest = containers.newest(inode)
        known = local.tree.inode(inode)
        if newest and known and known.data_version < newest.version and newest.size == upload.size:
            merger.show_version(inode, newest.version, newest.size, None, is_stated=False)
            undo.rewritten(inode)


def _log_batch(batch: LeftBatch, local: Local, emulator: Emulator, containers: Containers) -> None:
    take_over(emulator, InodeNumbers(local.journal), batch.records, batch.sent)
    for inode, record in last_writes(batch.records).items():
        known = local.tree.inode(inode)
        if known is None or inode not in batch.contents:
            continue
        container = containers.make(inode, known.data_version)
        content = batch.contents[inode]
        container.put(0, [content])
        containers.settle(container, known.data_version, checksum_of_all(content))
        containers.prefer(container)
        containers.leave(container)
        for later in containers.index.left:  # a program has written to the file again
            if (later.inode, later.version) == (inode, record.result.data_version):
                containers.rebase(later, known.data_version, known.size)


# --- after a power loss


class FilesOnDisk:
    """The files of a cache that is not open yet, whose names may not describe their data."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._cache = new_containers(disk, 0, None)
        self._paths: dict[int, list[str]] = {}
        for name in disk.names(DIRECTORY) if disk.exists(DIRECTORY) else ():
            path = f"{DIRECTORY}/{name}"
            if parts := parts_of(path):
                self._paths.setdefault(parts[0], []).append(path)
                self._cache.files.number = max(self._cache.files.number, parts[-1])

    def _is_named(self, path: str, copy: CopyId) -> bool:
        """The version may differ: a sent container is renamed after the sync of the journal."""
        return parts_of(path)[2:-1] == [copy.size, copy.checksum]

    async def find(self, copy: CopyId) -> Container | None:
        """A file that begins with the copy."""
        paths = self._paths.get(copy.inode, [])
        for path in sorted(paths, key=lambda path: not self._is_named(path, copy)):
            found = Container(self._cache.space, copy.inode, copy.version, copy.size, path)
            found.checksum, kind = copy.checksum, copy.checksum & SPARSE
            try:
                with closing(found):
                    checksum = await sum_of(found, [(0, copy.size)], sparse=bool(kind))
            except TideError:
                continue
            if checksum | kind == copy.checksum:
                return found
        return None

    async def restore(self, copies: Iterable[CopyId]) -> None:
        """Give a container to each copy that exists only as the beginning of a longer file."""
        for copy in copies:
            if any(self._is_named(path, copy) for path in self._paths.get(copy.inode, ())):
                continue
            if copy.size and (found := await self.find(copy)) is not None:
                await self._cut_out(found, copy)

    async def _cut_out(self, found: Container, copy: CopyId) -> None:
        cache = self._cache
        container = cache.make(copy.inode, copy.version)
        if self._disk.exists(container.path):  # a file of the earlier mount
            cache.files.remove(container.path)
        found.find_data()
        try:
            with closing(found), closing(container):
                await copy_into(found, container, copy.size)
                await container.sync()
                cache.files.name_whole(container, copy.checksum)
        except TideError as error:
            if error.code is not Code.NO_SPACE:
                raise
            log.warning("the earlier version of inode %d is not restored: %s", copy.inode, error)


async def restore_hoard(disk: Disk, local: Local) -> None:
    """Undo the unfinished uploads of hoarded files, and the unsynced appends to them."""
    named = HoardedCopies(local.journal, local.tree)
    copies = copies_in(local.journal.scan(records.HOARDED_COPY))
    recorded = {copy.inode: Origin(copy.version, copy.size) for copy in copies}
    for inode, upload in left_uploads(local.journal):
        if named.is_hoarded(inode):
            _undo_upload(local, inode, upload, recorded.get(inode))
    needed = (copy for copy in copies if named.names(copy.inode, copy.version))
    await FilesOnDisk(disk).restore(needed)


def _undo_upload(local: Local, inode: int, upload: Doubt, recorded: Origin | None) -> None:
    """The tree gets the reply to an upload before the journal records the new copy, which may thus
    be torn or missing. Show the ``recorded`` copy; an empty file needs none."""
    empty = upload.origin if upload.origin and not upload.origin.size else None
    earlier = recorded or empty
    known = local.tree.inode(inode)
    if earlier and known and 0 < earlier.data_version < known.data_version:
        local.parts.merger.show_version(inode, *earlier, None, is_stated=False)
        local.tree.undo.rewritten(inode)


async def drop_torn_copies(local: Local, containers: Containers) -> None:
    """Verify the copies that are newer than the tree. No sync of the journal has covered them, and
    a damaged one would hide the version that the tree has."""
    for inode in containers.inodes():
        known = local.tree.inode(inode)
        for container in reversed(containers.of(inode)):
            if known and known.data_version < container.version and not is_local_only(container):
                containers.enter(container)
                await containers.verify(container)
                containers.leave(container)
