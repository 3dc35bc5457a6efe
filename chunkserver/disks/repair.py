"""Repairs the disks of a stopped chunkserver that have lost their identity file or journal."""

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.process.identity import IDENTITY, write_identity_file
from ...fs.process.process import locked
from ...fs.rpc.handshake import Identity
from ..storage.chunk_format import CHUNKS, DAMAGED
from ..storage.journal import read_segments
from ..storage.journal_format import SEGMENT_START, owner_of, record_at
from ..storage.journal_renewal import is_journal_intact, renew_journal
from ..storage.store import Settings
from .server_files import GENERATION
from .table import FIRST_ID, FIRST_PATH, TABLE, DiskRecord, Label, read_label, read_table


class ListedDisk(NamedTuple):
    """A disk of the disk table."""

    path: str
    id: str
    disk: Disk

    @property
    def is_present(self) -> bool:
        return self.disk.exists(IDENTITY) or self.disk.exists(CHUNKS)


async def repair_data(
    disk_at: Callable[[str], Disk], identity: Identity, directory: str, table_file: str
) -> list[str]:
    """Find and lock the disks of a server, and call ``repair``. Raises BUSY if the server runs."""
    parent, name = os.path.split(table_file)
    copies = [
        await read_table(disk_at(parent), name, identity),
        await read_table(disk_at(directory), TABLE, identity),
    ]
    table = max(filter(None, copies), key=lambda copy: copy.generation, default=None)
    records = table.disks if table and table.generation else [DiskRecord(FIRST_PATH, FIRST_ID)]
    disks = [
        ListedDisk(record.path or directory, record.id, disk_at(record.path or directory))
        for record in records
        if record.id
    ]
    with ExitStack() as locks:
        for listed in disks:
            if listed.is_present:
                locks.enter_context(locked(listed.path, identity.role))
        return await repair(disks, identity)


async def repair(disks: Sequence[ListedDisk], identity: Identity) -> list[str]:
    """Write lost identity files, and renew lost journals. Return lines that say what was done."""
    labels = {listed: await _label_of(listed, identity) for listed in disks if listed.is_present}
    without_journal = {
        listed: label.creator
        for listed, label in labels.items()
        if label and not await is_journal_intact(listed.disk, label.creator)
    }
    done = []
    for listed in (listed for listed, label in labels.items() if label is None):
        await _write_identity(listed, identity)
        done.append(f"wrote {listed.path}/{IDENTITY}; no data is lost")
    if without_journal:
        await _demand_verification(disks)
    for listed, creator in without_journal.items():
        await renew_journal(listed.disk, Settings(creator))
        done.append(
            f"gave {listed.path} a new journal, and moved the rest of the old one to {DAMAGED}/."
            " Its replicas are compared with the others before they are served. Unless the server"
            " had stopped cleanly, a file without another replica can lack its latest writes, or"
            " be unreadable: check the files that were being written"
        )
    return done or ["no disk that is present has lost its identity file or its journal"]


async def _label_of(listed: ListedDisk, identity: Identity) -> Label | None:
    """None if the identity file is missing or damaged."""
    try:
        return await read_label(listed.disk, identity, listed.path)
    except TideError as error:
        if error.code not in (Code.NO_ENTRY, Code.CORRUPT, Code.DEVICE_ERROR):
            raise
        return None


async def _write_identity(listed: ListedDisk, identity: Identity) -> None:
    """The journal must show that the disk is this server's: a start would truncate the records of
    another server, and report its chunks."""
    owner = owner_of(identity.server)
    if not await is_journal_intact(listed.disk, identity.server) or not any(
        record_at(segment.data, SEGMENT_START, owner)
        for segment in await read_segments(listed.disk)
    ):
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"{listed.path} has no intact journal of this chunkserver, so it may be the disk of"
            f" another one: mount the right disk, or restore its file {IDENTITY} from a backup",
        )
    label = Label(listed.id, identity.server, identity.server)
    more = None if listed.id == FIRST_ID else label.identity_keys()
    await write_identity_file(listed.disk, identity, more)


async def _demand_verification(disks: Sequence[ListedDisk]) -> None:
    """Make the server one that has gone back in time (`chunkserver/generation.py`). Any copy of its
    generation would prevent that."""
    for listed in disks:
        if not listed.is_present:
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"a new journal needs all disks of the chunkserver, and {listed.path} is absent:"
                " mount it, or abandon it with `tidefs disk remove`",
            )
    for listed in disks:
        if listed.disk.exists(GENERATION):
            listed.disk.remove(GENERATION)
        await listed.disk.sync_directory("")
