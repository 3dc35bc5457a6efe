"""Replace a small file as a whole: after a crash it has the old content or the new one.

The steps:

1. Write the new content to a temporary file and sync it. Without the sync the rename may reach the
   disk before the content, and a crash leaves an empty file (Linux, Documentation/admin-guide/
   ext4.rst, "auto_da_alloc").
2. Rename it to the name of the old one: rename(2) is atomic.
3. Sync the directory: until then a crash may undo the rename.
"""

import os
from collections.abc import Sequence
from pathlib import Path

from ..codec import Buffer
from .disk import Disk

SUFFIX = ".new"


async def replace_file(
    disk: Disk, path: str, content: Sequence[Buffer], *, suffix: str = SUFFIX
) -> None:
    """Replace the content of the file at ``path``, creating the file if necessary.

    The new content is on stable storage when this returns. After a TideError the file has the old
    content or the new one. A crash may leave the temporary file; the next call overwrites it.
    ``suffix`` names the temporary file, and must differ between concurrent writers.
    """
    temporary = temporary_path(path, suffix)
    file = disk.open(temporary, create=True)
    try:
        file.truncate(0)
        file.write(0, content)
        await file.sync()
    finally:
        file.close()
    disk.rename(temporary, path)
    await disk.sync_directory(path.rpartition("/")[0])


def replace_file_blocking(
    path: Path,
    content: bytes,
    *,
    mode: int = 0o600,
    owner: int | None = None,
    durable: bool = True,
    suffix: str = SUFFIX,
) -> None:
    """Like ``replace_file``, without a port or an event loop. Raises OSError.

    The file gets ``mode``, less the umask, and the user id ``owner``. Without ``durable`` nothing
    is synced: readers still see only whole files, but a power loss may leave an empty one.
    """
    temporary = Path(temporary_path(str(path), suffix))
    temporary.unlink(missing_ok=True)  # it may have another mode, or be a symbolic link
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        if owner is not None:
            os.fchown(file.fileno(), owner, -1)
        file.write(content)
        file.flush()
        if durable:
            os.fsync(file.fileno())
    temporary.replace(path)
    if durable:
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


def temporary_path(path: str, suffix: str = SUFFIX) -> str:
    """The file that ``replace_file`` writes before it renames it to ``path``."""
    return path + suffix
