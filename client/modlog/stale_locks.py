"""Keeps a lock file that had two owners from replacing the other owner's update. Does no I/O.

A lock can outlast the replay that creates it (`lock_files.py`). Git, for example, creates
``index.lock``, reads ``index``, and later renames the first over the second.
"""

from collections.abc import Callable, Iterable
from typing import Any

from ...fs.errors import Code, TideError
from ...fs.messages.base import Request
from ...fs.messages.meta import Link, RemoveDirectory, Rename, RenameFlags, Unlink
from ...fs.messages.modlog import CREATING_CHANGES
from ..salvage.changes import quoted
from .log import EntryKey


class StaleLocks:
    """The claims that may have had two owners, and that have outlasted their replay."""

    def __init__(self) -> None:
        self.unseen: dict[EntryKey, frozenset[bytes]] = {}
        """For each claim, the names beside it that it must not replace."""
        self.on_loss: list[Callable[[int, bytes, bool], None]] = []
        """Called with the directory, the name and ``is_taken`` of each lost claim."""

    def lost(self, claims: Iterable[EntryKey], *, is_taken: bool) -> None:
        """Have the holders of claims fenced. ``is_taken``: another client still has the names."""
        for directory, name in claims:
            for lose in self.on_loss:
                lose(directory, name, is_taken)

    def add(self, directory: int, names: Iterable[bytes], unseen: frozenset[bytes]) -> None:
        """Record the claims of one directory."""
        if unseen:
            self.unseen.update(((directory, name), unseen) for name in names)

    def concern(self, request: Request[Any]) -> bool:
        """Whether a request must pass ``check``, and so must not be buffered."""
        return any(entry in self.unseen for entry in _entries_of(request))

    def check(self, request: Request[Any]) -> None:
        """Forget the claims that a request ends. Raise TideError if it renames one over a version
        that its program cannot have read. A repeated rename is deliberate, and passes."""
        unseen = [self.unseen.pop(entry, frozenset()) for entry in _entries_of(request)]
        if not isinstance(request, Rename) or request.flags & RenameFlags.NOREPLACE:
            return
        if request.new_parent == request.parent and request.new_name in unseen[0]:
            raise TideError(
                Code.DEVICE_ERROR,
                f"{quoted(request.name)} was created during an outage, and would undo the update of"
                f" {quoted(request.new_name)} by another client",
            )


def _entries_of(request: Request[Any]) -> list[EntryKey]:
    if isinstance(request, Rename):
        return [(request.parent, request.name), (request.new_parent, request.new_name)]
    if isinstance(request, (*CREATING_CHANGES, Link, Unlink, RemoveDirectory)):
        return [(request.parent, request.name)]
    return []
