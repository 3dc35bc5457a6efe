"""The remote state, as far as the planner has asked for it. All inode numbers are remote.

The planner does no I/O. If it needs a fact that is missing, it notes the question and continues
with an assumption. A plan is valid only if no question is open; `reintegration/survey.py` answers
the questions in bulk.
"""

from enum import IntEnum
from typing import Any, TypeVar

from ..disconnected.logged import EntryKey

T = TypeVar("T")


class Ask(IntEnum):
    """The kinds of questions, each with its arguments and its answer."""

    ATTRIBUTES = 1
    """(inode): its attributes; None if it has no name."""
    ENTRY = 2
    """(directory, name): the inode, or 0."""
    XATTRS = 3
    """(inode): its extended attributes."""
    TARGET = 4
    """(symbolic link): its target."""
    IS_BELOW = 5
    """(inode, directory, its last known parent): whether all its names are below the directory."""
    STARTS_ALIKE = 6
    """(file, local inode, local version, length): whether both begin with the same bytes."""


Question = tuple[Any, ...]


class Facts:
    """The answers so far, and the ``open`` questions."""

    def __init__(self) -> None:
        self.answers: dict[Question, Any] = {}
        self.open: dict[Question, None] = {}
        self.entries: dict[int, dict[bytes, int]] = {}
        self.listed: set[int] = set()
        """The directories that have no further ``entries``."""
        self.as_cached: set[int] = set()
        """The directories whose further entries are those of the base."""

    def ask(self, question: Question, assumed: T) -> T:
        """The answer to a question, or ``assumed``."""
        if question not in self.answers:
            self.open[question] = None
        answer: T = self.answers.get(question, assumed)
        return answer

    def entry(self, entry: EntryKey, in_base: int) -> int:
        """The inode of a name, or 0."""
        directory, name = entry
        found = self.entries.get(directory, {}).get(name)
        if found is not None or directory in self.listed:
            return found or 0
        if directory not in self.as_cached:
            self.open[Ask.ENTRY, *entry] = None
        return in_base
