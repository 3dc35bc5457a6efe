"""Converts between logged changes and requests. Pure."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from ....fs.codec import convert
from ....fs.messages.base import METHODS, to_wire
from ....fs.messages.meta import Change, RemoveDirectory, Rename, RenameFlags, Unlink
from ...modlog.log import INODE_FIELDS
from .records import LoggedChange

EntryKey = tuple[int, bytes]
"""A directory, and a name in it."""


def request_of(change: LoggedChange) -> Change[Any]:
    """The request of a logged change."""
    request: Any = convert(METHODS[change.method], change.fields)
    return request  # type: ignore[no-any-return]


def with_request(change: LoggedChange, request: Change[Any]) -> LoggedChange:
    """The same change with another request."""
    return replace(change, method=request.METHOD, fields=list(to_wire(request)))


def inodes_of(change: LoggedChange, request: Change[Any]) -> set[int]:
    """All inodes that a change affects."""
    named = {getattr(request, field, 0) for field in INODE_FIELDS}
    return (named | {change.made, change.target, change.displaced}) - {0}


def subject_of(change: LoggedChange, request: Change[Any]) -> int:
    """The inode that is created, changed, or gets or loses a name."""
    return change.made or change.target or getattr(request, "inode", 0)


def directories_of(request: Change[Any]) -> Iterable[int]:
    """The directories in which names change."""
    named = {getattr(request, "parent", 0), getattr(request, "new_parent", 0)}
    return named - {0}


def entry_freed_by(request: Change[Any]) -> tuple[int, bytes] | None:
    """The directory entry that a change leaves unused."""
    if isinstance(request, Unlink | RemoveDirectory):
        return request.parent, request.name
    if isinstance(request, Rename) and not request.flags & RenameFlags.EXCHANGE:
        return request.parent, request.name
    return None


def entry_given_by(request: Change[Any]) -> EntryKey | None:
    """The directory entry that a change gives to its inode."""
    entries = entries_of(request)
    return entries[-1] if entries and not isinstance(request, Unlink | RemoveDirectory) else None


def entries_of(request: Change[Any]) -> list[EntryKey]:
    """The names that a change creates, removes or replaces."""
    if isinstance(request, Rename):
        return [(request.parent, request.name), (request.new_parent, request.new_name)]
    parent: int = getattr(request, "parent", 0)
    return [(parent, getattr(request, "name", b""))] if parent else []
