"""Translates paths and splits long lists into pages, for control replies (`control.py`)."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from ...fs.errors import Code, TideError

T = TypeVar("T")

PART_MAX_CHARACTERS = 64 * 1024
"""The limit on the text in one page of a list. A single path may exceed it."""


class MountPaths:
    """Translates between paths in the mount and in the file system, of which it may show a
    subtree."""

    def __init__(self, root: str) -> None:
        """``root`` is the path of the mount's root; empty for the root of the file system."""
        self._root = root

    def inside(self, path: str) -> str:
        """The file system path for a path in the mount. Raises NOT_SUPPORTED if the path of the
        mount's root is unknown."""
        if self._root and not self._root.startswith("/"):
            raise TideError(
                Code.NOT_SUPPORTED,
                "this mount shows one volume only; to hoard paths, mount the whole file system",
            )
        return (self._root + path).rstrip("/") or "/"

    def shown(self, path: str) -> str:
        """The path in the mount for a file system path."""
        if self._root and (path + "/").startswith(self._root + "/"):
            return path[len(self._root) :] or "/"
        return path


def first_part(items: Iterable[T], text: Callable[[T], str]) -> tuple[list[T], bool]:
    """As many items as fit in one reply, and whether that is all of them."""
    part: list[T] = []
    characters = 0
    rest: Iterator[T] = iter(items)
    for item in rest:
        characters += len(text(item))
        part.append(item)
        if characters >= PART_MAX_CHARACTERS:
            return part, False
    return part, True
