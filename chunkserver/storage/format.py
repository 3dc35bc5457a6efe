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

REPAIR = (
    "Do not erase this disk: it may have the last replicas. While its chunkserver is stopped, run"
    " `tidefs up DIR --repair NAME` (without a cluster directory: `tidefs chunkserver --config FILE"
    " --repair`)"
)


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


def with_remedy(error: TideError) -> TideError:
    """Add the remedy to an error that keeps a disk from being opened, if it has one."""
    if error.code is Code.ACCESS_DENIED:
        return error.copy(f"{error.detail}: correct its owner and its permissions (chown, chmod)")
    if error.code is Code.CORRUPT:
        return error.copy(f"{error.detail}. {REPAIR}")
    return error


def check_not_used(disk: Disk, directory: str) -> None:
    """Raise CORRUPT if a directory without an identity file has been a store."""
    if disk.exists(JOURNAL) and disk.exists(BOOT):
        raise TideError(Code.CORRUPT, f"{directory}/{IDENTITY} is missing")


async def check_identity(disk: Disk, identity: Identity, directory: str) -> None:
    """Like ``read_identity``, but raises CORRUPT if a store that was in use has lost the file."""
    try:
        if not await is_formatted(disk, identity, directory):
            check_not_used(disk, directory)
    except TideError as error:
        if error.code is Code.DEVICE_ERROR:
            raise TideError(Code.CORRUPT, error.detail) from None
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
