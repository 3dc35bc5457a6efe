"""Opens a data directory: formats an empty one, and refuses one with foreign content."""

from collections.abc import Mapping

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.process.identity import (
    IDENTITY,
    is_formatted,
    not_vacant,
    unexpected_names,
    write_identity_file,
)
from ...fs.rpc.handshake import Identity
from .chunk_format import CHUNKS, INCOMING, handle_of
from .journal_format import JOURNAL
from .recovery import BOOT
from .store import Settings, make_directories


async def open_directory(
    disk: Disk, identity: Identity, settings: Settings, directory: str
) -> None:
    """Format an empty directory, or check that it belongs to this server.

    ``directory`` is its name in messages. Raises FOREIGN_FOLDER for a directory with other content,
    and CORRUPT if its identity file cannot be read.
    """
    if not await is_formatted(disk, identity, directory):
        check_vacant(disk, directory)
        await format_directory(disk, identity, settings)


def is_blank(disk: Disk) -> bool:
    """Whether the directory is missing, or has neither an identity nor foreign files."""
    try:
        return not unexpected_names(disk, (CHUNKS, INCOMING, JOURNAL))
    except TideError as error:
        return error.code is Code.NO_ENTRY


def missing_disk_message(directory: str, command: str) -> str:
    """The error and remedy for a blank directory that was formatted before."""
    return (
        f"the chunkserver's data is missing from {directory}: mount its disk, and start the server"
        f" again. Only if the disk was replaced, run `{command}`"
    )


def beyond_repair(error: TideError, directory: str) -> TideError:
    """The error and remedy for a data directory whose journal or identity file is damaged."""
    return TideError(
        Code.CORRUPT,
        f"{error.detail}. Restore {directory} from a backup. Or move its contents away, and run"
        " `tidefs up DIR --format NAME` (without a cluster directory: `tidefs chunkserver --config"
        " FILE --format`): the cluster then copies the chunks again from their other replicas",
    )


async def check_identity(disk: Disk, identity: Identity, directory: str) -> None:
    """Like ``read_identity``, with a remedy if a store that was in use has lost the file."""
    try:
        was_used = disk.exists(JOURNAL) and disk.exists(BOOT)
        if not await is_formatted(disk, identity, directory) and was_used:
            raise TideError(Code.CORRUPT, f"{directory}/{IDENTITY} is missing")
    except TideError as error:
        if error.code in (Code.CORRUPT, Code.DEVICE_ERROR):
            raise beyond_repair(error, directory) from None
        raise


def check_vacant(disk: Disk, directory: str) -> None:
    """Raise FOREIGN_FOLDER if the directory holds more than the remains of an interrupted
    format."""
    unexpected = unexpected_names(disk, (CHUNKS, INCOMING, JOURNAL))
    if disk.exists(CHUNKS):
        for below in disk.names(CHUNKS):
            unexpected += [f"{CHUNKS}/{below}/{name}" for name in disk.names(f"{CHUNKS}/{below}")]
    for own in (JOURNAL, INCOMING):
        if disk.exists(own):
            unexpected += [f"{own}/{name}" for name in disk.names(own) if handle_of(name) is None]
    if unexpected:
        raise not_vacant(directory, unexpected)


async def format_directory(
    disk: Disk, identity: Identity, settings: Settings, more: Mapping[str, object] | None = None
) -> None:
    """Create an empty store in a vacant directory. ``more``: extra keys for its identity file."""
    if disk.exists(JOURNAL):
        disk.remove(JOURNAL)  # left by an attempt that was interrupted
    await make_directories(disk, settings)
    await write_identity_file(disk, identity, more)
