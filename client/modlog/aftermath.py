"""Refuses the waiting calls whose basis a replay has changed. Does no I/O.

A call that waits for the write-back log was made in the state that the log predicts. It must not
remove what has taken the place of this mount's file, nor give an incomplete file a name.
"""

from typing import Any, NamedTuple

from ...fs.errors import Code, TideError
from ...fs.messages.base import Request
from ...fs.messages.meta import Link, RemoveDirectory, Rename, SetAttributes, Unlink
from ...fs.messages.modlog import LOGGABLE_CHANGES
from .log import EntryKey


class Aftermath(NamedTuple):
    """What one replay could not apply as predicted. ``is_given_up``: all its last changes."""

    entries: frozenset[EntryKey] = frozenset()
    inodes: frozenset[int] = frozenset()
    is_given_up: bool = False

    def entry_to_resolve(self, request: Request[Any]) -> EntryKey | None:
        """The entry whose inode ``check`` needs."""
        return _source_of(request) if self.inodes else None

    def check(self, request: Request[Any], resolved: int) -> None:
        """Raise TideError if a request must not be sent. ``resolved``: see ``entry_to_resolve``."""
        inode = resolved
        if isinstance(request, Link) or (isinstance(request, SetAttributes) and request.size):
            inode = request.inode
        follows_all = self.is_given_up and isinstance(request, LOGGABLE_CHANGES)
        if follows_all or inode in self.inodes or _source_of(request) in self.entries:
            raise TideError(
                Code.DEVICE_ERROR, "it depends on a change that was not applied as made"
            )


def _source_of(request: Request[Any]) -> EntryKey | None:
    if isinstance(request, Unlink | RemoveDirectory | Rename):
        return request.parent, request.name
    return None
