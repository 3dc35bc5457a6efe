"""Marks that sessions set on inodes or names while they use them. Pure."""

from collections.abc import Iterable
from typing import Generic, TypeVar

K = TypeVar("K", int, tuple[int, bytes])
"""An inode, or a name in a directory."""

NO_SESSION = 0
"""A pseudo-session, for which every real session counts as another session."""


class CountedMarks(Generic[K]):
    """Reference-counted marks: a session may mark a key several times, and removes each mark
    once."""

    def __init__(self) -> None:
        self._of: dict[K, dict[int, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._of)

    def __contains__(self, key: K) -> bool:
        return key in self._of

    def add(self, session: int, keys: Iterable[K]) -> None:
        for key in keys:
            marks = self._of.get(key)
            if marks is None:
                self._of[key] = {session: 1}
            else:
                marks[session] = marks.get(session, 0) + 1

    def remove(self, session: int, keys: Iterable[K]) -> None:
        """Remove marks, which must have been added."""
        for key in keys:
            marks = self._of[key]
            if marks[session] > 1:
                marks[session] -= 1
            elif len(marks) > 1:
                del marks[session]
            else:
                del self._of[key]

    def by_others(self, session: int, key: K) -> bool:
        """Whether a session other than ``session`` has marked the key."""
        marks = self._of.get(key)
        return marks is not None and (len(marks) > 1 or session not in marks)

    def any_by_others(self, session: int, keys: Iterable[K]) -> bool:
        """Whether a session other than ``session`` has marked one of the keys."""
        return bool(self._of) and any(self.by_others(session, key) for key in keys)
