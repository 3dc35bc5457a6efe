"""Formats the data directory of a chunkserver that does not run."""

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.process.identity import is_formatted
from ...fs.process.process import locked
from ...fs.rpc.handshake import Identity
from ..storage.format import open_directory
from ..storage.store import Settings


async def format_data(disk: Disk, identity: Identity, directory: str) -> None:
    """Create an empty store. Raises FOREIGN_FOLDER unless the directory is empty or missing."""
    if await is_formatted(disk, identity, directory):
        raise TideError(
            Code.FOREIGN_FOLDER, f"{directory} has the chunkserver's data: omit --format"
        )
    with locked(directory, identity.role):
        await open_directory(disk, identity, Settings(identity.server), directory)
