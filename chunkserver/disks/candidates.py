"""Read-only checks of whether a directory can become a disk."""

from collections.abc import Iterable
from pathlib import PurePosixPath

from ...fs.errors import Code, TideError
from ...fs.messages.disks import PATH_MAX_BYTES
from ...fs.ports.directories import Directories
from ...fs.process.identity import IDENTITY, LOCK


def check_path(path: str) -> None:
    """Raise INVALID unless the path is absolute, printable and within the length limit."""
    if not (path.startswith("/") and path.isprintable() and len(path.encode()) <= PATH_MAX_BYTES):
        raise TideError(
            Code.INVALID,
            f"{path[:100]!r}: the path of a disk must be absolute, printable UTF-8, and at most"
            f" {PATH_MAX_BYTES} bytes long",
        )


def check_not_nested(directories: Directories, path: str, others: Iterable[str]) -> None:
    """Raise FOREIGN_FOLDER if the directory contains one of ``others``, or is inside one of them or
    inside the data directory of any server."""
    own = PurePosixPath(directories.resolve(path))
    for other in others:
        resolved = PurePosixPath(directories.resolve(other))
        if own.is_relative_to(resolved) or resolved.is_relative_to(own):
            raise TideError(
                Code.FOREIGN_FOLDER, f"{path} overlaps the disk {other}: use another directory"
            )
    for parent in own.parents:
        above = directories.disk(str(parent))
        if above.exists(IDENTITY) and above.exists(LOCK):
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{path} is inside {parent}, the data directory of a server: use another directory",
            )
