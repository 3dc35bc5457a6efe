"""Formats the data directory of a chunkserver that does not run."""

import os
from collections.abc import Callable

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.ports.randomness import Randomness
from ...fs.ports.replace_file import replace_file
from ...fs.process.identity import is_formatted
from ...fs.process.process import locked
from ...fs.rpc.handshake import Identity
from ..storage.format import check_vacant, format_directory
from ..storage.store import Settings
from .table import FIRST_ID, FIRST_PATH, DiskRecord, DiskTable, new_label, read_table


async def format_data(
    disk_at: Callable[[str], Disk],
    randomness: Randomness,
    identity: Identity,
    directory: str,
    table_file: str,
    had_disk: bool,
) -> list[str]:
    """Create an empty store. Raises FOREIGN_FOLDER unless the directory is empty or missing.

    If the server ``had_disk``, the former disks stay in its table, so that their chunks do not
    count as lost. Returns their paths; the replaced disk gets a new one.
    """
    disk = disk_at(directory)
    label = new_label(randomness, identity.server)
    if await is_formatted(disk, identity, directory):
        raise TideError(
            Code.FOREIGN_FOLDER, f"{directory} has the chunkserver's data: omit --format"
        )
    former: list[DiskRecord] = []
    with locked(directory, identity.role):
        check_vacant(disk, directory)
        if had_disk:
            parent, name = os.path.split(table_file)
            table = await read_table(disk_at(parent), name, identity) or DiskTable(
                identity.cluster, identity.server, disks=[DiskRecord(FIRST_PATH, FIRST_ID)]
            )
            table.generation += 1
            former = [record for record in table.disks if record.id]
            unused = os.path.join(parent, "replaced-disk")
            for former_disk in former:
                former_disk.path = former_disk.path or f"{unused}-{table.generation}"
            table.disks = [DiskRecord(FIRST_PATH, label.id), *former]
            await replace_file(disk_at(parent), name, [table.pack()])
        more = label.identity_keys() if had_disk else None
        await format_directory(disk, identity, Settings(identity.server), more)
    return [record.path for record in former]
