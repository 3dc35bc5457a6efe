"""Replace a small file as a whole: after a crash it has the old content or the new one.

The steps:

1. Write the new content to a temporary file and sync it. Without the sync the rename may reach the
   disk before the content, and a crash leaves an empty file (Linux, Documentation/admin-guide/
   ext4.rst, "auto_da_alloc").
2. Rename it to the name of the old one: rename(2) is atomic.
3. Sync the directory: until then a crash may undo the rename.
"""

from collections.abc import Sequence

from ..codec import Buffer
from .disk import Disk


async def replace_file(disk: Disk, path: str, content: Sequence[Buffer]) -> None:
    """Replace the content of the file at ``path``, creating the file if necessary.

    The new content is on stable storage when this returns. After a TideError the file has the old
    content or the new one. A crash may leave the temporary file; the next call overwrites it.
    """
    temporary = temporary_path(path)
    file = disk.open(temporary, create=True)
    try:
        file.truncate(0)
        file.write(0, content)
        await file.sync()
    finally:
        file.close()
    disk.rename(temporary, path)
    await disk.sync_directory(path.rpartition("/")[0])


def temporary_path(path: str) -> str:
    """The file that ``replace_file`` writes before it renames it to ``path``."""
    return f"{path}.new"
