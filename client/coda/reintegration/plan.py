"""Tells what would happen to logged changes if they were sent now. It does nothing."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ....fs.attributes import Kind
from ....fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.process.quantities import format_size
from ..disconnected.inode_numbers import Numbers
from ..disconnected.local import Local
from ..disconnected.logged import request_of
from ..disconnected.records import LoggedChange
from ..disconnected.tree import Tree
from .questions import Questions, each


class Planned(NamedTuple):
    """One change, as a line for people."""

    what: str
    path: str
    bytes: int
    conflict: str
    """The reason; empty: there is none."""


class Planner:
    """Compares changes with what the servers have."""

    def __init__(self, local: Local, numbers: Numbers, questions: Questions) -> None:
        self._log = local.log
        self._tree = local.tree
        self._numbers = numbers
        self._questions = questions

    async def plan(self, changes: Sequence[LoggedChange]) -> list[Planned]:
        """The same changes, with their conflicts."""
        requests = [request_of(change) for change in changes]
        conflicts = await self._changed(changes, requests)
        conflicts |= await self._taken(changes, requests)
        return [
            described(self._tree, change, request, conflicts.get(at, ""))
            for at, (change, request) in enumerate(zip(changes, requests, strict=True))
        ]

    async def _changed(
        self, changes: Sequence[LoggedChange], requests: Sequence[Change[Any]]
    ) -> dict[int, str]:
        """Changes of what others have changed or removed, by position."""
        subjects = {}
        for at, (change, request) in enumerate(zip(changes, requests, strict=True)):
            inode = request.inode if isinstance(request, Publish | SetAttributes) else change.target
            if self._log.base(inode) is not None:
                subjects[at] = inode
        there = {self._numbers.there(inode): inode for inode in subjects.values()}
        now = await self._questions.attributes(there)
        found = {}
        for at, inode in subjects.items():
            base, current = self._log.base(inode), now.get(inode)
            if current is None or not current.links:
                found[at] = "others have removed it"
            elif base is None or current.kind is Kind.DIRECTORY:
                continue
            elif current.data_version != base.attributes.data_version:
                found[at] = "others have changed it"
        return found

    async def _taken(
        self, changes: Sequence[LoggedChange], requests: Sequence[Change[Any]]
    ) -> dict[int, str]:
        """Changes that need a name which others have given to something else."""
        found: dict[int, str] = {}

        async def look(at: int) -> None:
            request, change = requests[at], changes[at]
            if isinstance(request, Rename):
                parent, name = request.new_parent, request.new_name
            else:
                parent, name = getattr(request, "parent", 0), getattr(request, "name", b"")
            inode = await self._questions.lookup(self._numbers.there(parent), name)
            is_known = self._log.touches(self._numbers.here(inode))  # an earlier change moves it
            if inode and not is_known and self._numbers.here(inode) != change.displaced:
                found[at] = "others have made something of this name"

        naming = (Create, MakeSymlink, Link, Rename)
        await each(look, [at for at, one in enumerate(requests) if isinstance(one, naming)])
        return found


def described(
    tree: Tree, change: LoggedChange, request: Change[Any], conflict: str = ""
) -> Planned:
    """A line about a change."""
    parent: int = getattr(request, "parent", 0)
    if parent:
        path = below(tree, parent, getattr(request, "name", b""))
    else:
        path = tree.path(getattr(request, "inode", 0))
    size = 0
    match request:
        case Create() | MakeSymlink():
            what = f"create {path}"
        case MakeDirectory():
            what = f"create the directory {path}"
        case Link():
            what = f"create {path} as another name of {tree.path(request.inode)}"
        case Unlink() | RemoveDirectory():
            what = f"remove {path}"
        case Rename():
            what = f"move {path} to {below(tree, request.new_parent, request.new_name)}"
        case Publish():
            size = request.size
            what = f"write {path} ({format_size(size)})"
        case SetXattr() | RemoveXattr():
            what = f"set {request.name.decode(errors='backslashreplace')} of {path}"
        case _:
            what = f"set the attributes of {path}"
    return Planned(what, path, size, conflict)


def below(tree: Tree, directory: int, name: bytes) -> str:
    """The path of a name."""
    return f"{tree.path(directory).rstrip('/')}/{name.decode(errors='backslashreplace')}"
