"""What the file cache and the offline log both know about a cache directory. Does no I/O."""

from typing import NamedTuple

FORMAT = 2
"""The format of a ``coda`` cache, which the first line of its journal states. A new format needs a
migration (`coda/disconnected/migration.py`), and a sample in `tests/released/`."""

LOCAL_VERSIONS = 1 << 48
"""Data versions above this value denote local-only data."""

QUARANTINE = "aside"
"""The quarantine directory, for files that the user should examine."""


class CopyId(NamedTuple):
    """Identifies the contents of one version of a file."""

    inode: int
    version: int
    size: int
    checksum: int
