"""The disk table: which disks a chunkserver has.

Each disk has a copy, and one more is beside the configuration file, so that a start finds the
other disks when the first one is absent. The copy with the highest generation counts. A chunkserver
that never had a second disk has no table.
"""

import logging

import msgspec

from ...fs.errors import TideError
from ...fs.ports.disk import Disk
from ...fs.rpc.handshake import Identity
from .server_files import read_file

TABLE = "disks"
FIRST_PATH = ""
"""Stands for the ``data`` directory of the configuration, which may be moved."""
FIRST_ID = "0" * 16
"""Of the disk that a chunkserver starts with. Its identity file has no disk id."""
UNOPENED = "the disk was not opened after it was added"
"""The ``failure`` of a new disk until it is in service."""

log = logging.getLogger(__name__)


class DiskRecord(msgspec.Struct, eq=False):
    """One disk. ``failure``: why it is out of service. ``id`` is empty for a directory of the
    configuration that could not be formatted yet."""

    path: str
    id: str
    draining: bool = False
    failure: str = ""


class DiskTable(msgspec.Struct):
    """``generation`` 0: never stored. ``removed``: paths of the configuration that are not used.
    ``home``: the copy outside the disks that was written last."""

    cluster: str
    server: int
    generation: int = 0
    disks: list[DiskRecord] = []
    removed: list[str] = []
    home: str = ""

    def pack(self) -> bytes:
        """The content of the file."""
        return msgspec.json.format(msgspec.json.encode(self)) + b"\n"


async def read_table(disk: Disk, name: str, identity: Identity) -> DiskTable | None:
    """One copy; None if it is missing, unreadable, or that of another server."""
    try:
        data = await read_file(disk, name)
        table = None if data is None else msgspec.json.decode(data, type=DiskTable)
    except (TideError, ValueError) as error:
        log.warning("a copy of the disk table cannot be read: %s", error)
        return None
    if table is None or (table.cluster, table.server) != (identity.cluster, identity.server):
        return None
    return table
