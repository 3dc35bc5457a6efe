"""The file cache of a connection in mode ``afs``. It lasts only as long as the connection."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ....client.wholefile.cache_dir import default_directory
from ....client.wholefile.container_files import IDENTITY
from ....fs.errors import TideError
from ....fs.process.process import locked

PARENT = "+connections"
"""A subdirectory of the user's cache directory. No mount point has such a name there."""
ROLE = "connection"


@contextmanager
def file_cache() -> Iterator[str]:
    """A new locked directory. The directories of killed processes are removed first; a directory
    is locked before it gets its identity."""
    parent = Path(default_directory(), PARENT)
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    for identity in list(parent.glob(f"*/{IDENTITY}")):
        with suppress(TideError), locked(str(identity.parent), ROLE):
            shutil.rmtree(identity.parent, ignore_errors=True)
    directory = tempfile.mkdtemp(dir=parent)
    with locked(directory, ROLE):
        try:
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)
