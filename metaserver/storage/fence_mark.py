"""The mark in the data directory of a member whose group was replaced by a recovery."""

import logging

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.ports.replace_file import replace_file

PATH = "fenced"
_MAX_BYTES = 4096

log = logging.getLogger(__name__)


async def mark_fenced(disk: Disk, directory: str, cause: str) -> TideError:
    """Write the mark, and return the error with which the server exits."""
    try:
        await replace_file(disk, PATH, [f"{cause}\n".encode()])
    except TideError as error:
        log.warning("%s/%s cannot be written: %s", directory, PATH, error)
    return _refusal(cause)


async def check_not_fenced(disk: Disk) -> None:
    """Raise FOREIGN_FOLDER, with cause and remedy, if the directory has the mark."""
    if not disk.exists(PATH):
        return
    file = disk.open(PATH)
    try:
        cause = await file.read(0, _MAX_BYTES)
    finally:
        file.close()
    raise _refusal(cause.decode(errors="replace").strip())


def _refusal(cause: str) -> TideError:
    return TideError(
        Code.FOREIGN_FOLDER,
        f"this metaserver is fenced and must not run again: {cause}. `tidefs cluster rejoin DIR"
        " HOST:PORT` attaches the chunkservers of its directory to the new group. If it runs"
        " from a configuration file, without a cluster directory, disable its service instead, and"
        " add the new group's address to `metaservers` in the files of the chunkservers",
    )
