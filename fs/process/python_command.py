"""The command line of a helper process: this Python, with only its standard library."""

import os
import sys
from typing import NamedTuple

from ..covered_directory import descriptors, reachable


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
    return PythonCommand(words, environment, descriptors())
