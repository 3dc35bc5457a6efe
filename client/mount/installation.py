"""Keeps a process from looking for Python and TideFS in the mount that it serves."""

import linecache
import os
import sys

from ...fs.covered_directory import reachable
from ...fs.errors import Code, TideError
from ..fuse.mountinfo import Mount, first_mount_on


def paths() -> list[str]:
    """Where this process and its helpers find their code."""
    return [path for path in (sys.executable, __file__, *sys.path) if os.path.isabs(path)]


def redirect_imports() -> None:
    """Use the covered directories from now on. Libraries import on first use, and a traceback reads
    the source files."""
    if all(reachable(path) == path for path in paths()):
        return
    sys.path[:] = map(reachable, sys.path)
    for module in list(sys.modules.values()):
        attributes = getattr(module, "__dict__", {})
        if isinstance(directories := attributes.get("__path__"), list):
            directories[:] = map(reachable, directories)
        if isinstance(file := attributes.get("__file__"), str) and reachable(file) != file:
            linecache.cache[file] = 0, None, [], file  # an entry without a time is never checked


def stay_outside(mount: Mount) -> None:
    """Prepare to take over a mount. Raises NOT_SUPPORTED if this process runs from it."""
    for name, path in (("Python", sys.executable), ("TideFS", __file__)):
        if first_mount_on(path) == mount:
            raise TideError(
                Code.NOT_SUPPORTED,
                f"this {name} is installed in the mount itself ({path}), and would wait for itself:"
                " use an installation outside the mount",
            )
    sys.path[:] = [entry for entry in sys.path if first_mount_on(entry) != mount]
