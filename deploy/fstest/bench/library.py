"""The source tree that benchmarks unpack: Python's standard library."""

import os
import sysconfig
import tarfile
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import IO

from ....fs import local_paths

LIBRARY = Path(sysconfig.get_path("stdlib"))
_LEFT_OUT = {"__pycache__", "site-packages", "dist-packages"}


@cache
def library_files(size_max_bytes: int) -> list[Path]:
    """The regular files of the library up to a size, relative to ``LIBRARY`` and sorted."""
    found = []
    for directory, subdirectories, names in os.walk(LIBRARY):
        subdirectories[:] = set(subdirectories) - _LEFT_OUT
        for path in (Path(directory, name) for name in names):
            if not local_paths.is_symlink(path) and path.stat().st_size <= size_max_bytes:
                found.append(path.relative_to(LIBRARY))
    return sorted(found)


def pack(names: Iterable[Path], archive: IO[bytes]) -> None:
    """Write files of the library as a tar archive."""
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as packed:
        for name in names:
            packed.add(LIBRARY / name, name)
