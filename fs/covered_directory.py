"""Lets a process reach the local files that its own mount covers.

A process that looks up a path in the mount that it serves waits for itself. So it opens the mount
point before mounting, and then goes through /proc/self/fd. Such a link leads to the open directory,
whatever is mounted on it ("Magic links" in symlink(7)).
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

SYMLINKS_MAX = 40
"""As in path_resolution(7)."""

_descriptors: dict[str, int] = {}
"""The covered directories of this process, by mount point."""


def covers(point: str, paths: Iterable[str]) -> bool:
    """Whether the lookup of any of the paths passes through ``point``, which is a real path."""
    return any(point in _lookup(path) for path in paths)


@contextmanager
def kept_reachable(point: str, descriptor: int) -> Iterator[None]:
    """During the block, ``reachable`` leads to the directory that is open as ``descriptor``, in
    place of ``point``. Closes the descriptor afterwards."""
    _descriptors[point] = descriptor
    try:
        yield
    finally:
        del _descriptors[point]
        os.close(descriptor)


def descriptor_of(point: str) -> int | None:
    """The descriptor of the directory that the mount on ``point`` covers, if it is kept."""
    return _descriptors.get(point)


def descriptors() -> tuple[int, ...]:
    """What a child process must inherit in order to use the results of ``reachable``."""
    return tuple(_descriptors.values())


def reachable(path: str) -> str:
    """The path to use in system calls. It is valid only in this process."""
    real = real_path(shown(path)) if _descriptors else path
    return path if (through := _through_descriptor(real)) == real else through


def _through_descriptor(real: str) -> str:
    for point, descriptor in _descriptors.items():
        if f"{real}/".startswith(f"{point}/"):
            return f"/proc/self/fd/{descriptor}/.{real.removeprefix(point)}"
    return real


def shown(text: str) -> str:
    """Undo ``reachable``, in a path or a message."""
    for point, descriptor in _descriptors.items():
        text = point.join(re.split(rf"/proc/self/fd/{descriptor}\b(?:/\.(?=/|$))?", text))
    return text


def real_path(path: str) -> str:
    """Like ``os.path.realpath``, but as it was before mounting."""
    *_, real = _lookup(path)
    return real


def _lookup(path: str) -> Iterator[str]:
    """Yield each path on the way before it is accessed, and the real path last."""
    names = (path if os.path.isabs(path) else os.path.join(os.getcwd(), path)).split("/")
    real, links = "/", 0
    while names:
        step = os.path.normpath(os.path.join(real, names.pop(0)))
        yield step
        try:
            target = os.readlink(_through_descriptor(step)) if links < SYMLINKS_MAX else ""
        except OSError:
            target = ""
        if target:
            links += 1
            names[:0] = target.split("/")
            real = "/" if os.path.isabs(target) else real
        else:
            real = step
    yield real
