"""An archive of a source tree, shared by the benchmarks and kept between runs."""

import os
import sys
import tempfile
from pathlib import Path

from tidefs.deploy.fstest.bench.library import library_files, pack
from tidefs.deploy.fstest.bench.sizes import LONG


def library_archive(*, quick: bool = False) -> Path:
    """A tar archive of Python's standard library, or with ``quick`` of its package asyncio."""
    name = f"tidefs-library-{sys.version_info.minor}-{os.getuid()}{'-quick' if quick else ''}.tar"
    archive = Path(tempfile.gettempdir()) / name
    if not archive.exists():
        names = library_files(LONG.tree_file_bytes)
        unfinished = archive.with_suffix(f".{os.getpid()}")
        with unfinished.open("wb") as file:
            pack((name for name in names if not quick or name.parts[0] == "asyncio"), file)
        unfinished.rename(archive)
    return archive
