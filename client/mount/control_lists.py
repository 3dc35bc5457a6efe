"""Paths and long lists in the replies to commands (`control.py`)."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from ...fs.errors import Code, TideError

T = TypeVar("T")

PART_MAX_CHARACTERS = 64 * 1024
"""The texts in one part of a long list. A single path may be longer."""


class MountPaths:
    """Paths within the mount, and in the file system, of which it may show a part only."""

    def __init__(self, root: str) -> None:
        """``root``: the path of the mount's root; empty for that of the file system."""
        self._root = root

    def inside(self, path: str) -> str:
        """In the file system. NOT_SUPPORTED when it is not known where the mount's root is."""
        if self._root and not self._root.startswith("/"):
            raise TideError(
                Code.NOT_SUPPORTED,
                "this mount shows one volume only; paths can be kept with a mount of the whole file"
                " system",
            )
        return (self._root + path).rstrip("/") or "/"

    def shown(self, path: str) -> str:
        """Within the mount."""
        if self._root and (path + "/").startswith(self._root + "/"):
            return path[len(self._root) :] or "/"
        return path


def first_part(items: Iterable[T], text: Callable[[T], str]) -> tuple[list[T], bool]:
    """As many items as fit into one reply, and whether these are all."""
    part: list[T] = []
    characters = 0
    rest: Iterator[T] = iter(items)
    for item in rest:
        characters += len(text(item))
        part.append(item)
        if characters >= PART_MAX_CHARACTERS:
            return part, False
    return part, True
