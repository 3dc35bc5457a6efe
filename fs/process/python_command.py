"""The command line of a helper process: this Python, with only its standard library."""

import os
import struct
import sys
from pathlib import Path
from typing import NamedTuple

from ..covered_directory import descriptors, reachable

AT_BASE = 7


class PythonCommand(NamedTuple):
    """The arguments ``args``, ``env`` and ``pass_fds`` of ``subprocess.Popen``."""

    words: list[str]
    environment: dict[str, str] | None
    descriptors: tuple[int, ...]


def python_command(program: str | None = None) -> PythonCommand:
    """Runs the file ``program``, even if the mount of this process covers it or Python."""
    words = [reachable(sys.executable), "-I", "-S", *([reachable(program)] if program else [])]
    libraries = os.path.join(sys.base_prefix, "lib")
    environment = None
    if reachable(libraries) != libraries:
        # The executable names the directory of libpython by its covered path (ld.so(8)).
        environment = {**os.environ, "LD_LIBRARY_PATH": reachable(libraries)}
        # $ORIGIN comes first, and is the covered path too, unless the loader is given the program.
        words[:0] = _dynamic_loader()
    return PythonCommand(words, environment, descriptors())


def _dynamic_loader() -> list[str]:
    """The path of this process's ld.so(8), if it has one (AT_BASE in getauxval(3))."""
    base = dict(struct.iter_unpack("LL", Path("/proc/self/auxv").read_bytes())).get(AT_BASE, 0)
    mappings = map(bytes.split, Path("/proc/self/maps").read_bytes().splitlines())
    return [os.fsdecode(one[5]) for one in mappings if int(one[0].split(b"-")[0], 16) == base]
