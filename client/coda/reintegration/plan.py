"""Predicts the outcome of sending the logged changes now, without changing anything."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ....fs.attributes import Kind, was_only_invalidated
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
    SetXattr,
    Unlink,
)
from ....fs.process.quantities import format_size
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import directories_of, inodes_of, request_of, subject_of
from ..disconnected.records import LoggedChange
from ..disconnected.tree import Tree
from .queries import Queries, each

LATER_MAX = 16
"""The number of later changes of an inode that are searched for a rename."""


class Planned(NamedTuple):
    """One change, described for the user."""

    what: str
    path: str
    bytes: int
    conflict: str
    """The reason for the conflict; empty: no conflict."""


class Planner:
    """Compares changes with the remote state."""

    def __init__(self, local: Local, numbers: InodeNumbers, queries: Queries) -> None:
        self._log = local.log
        self._tree = local.tree
        self._numbers = numbers
        self._queries = queries

    async def plan(self, changes: Sequence[LoggedChange]) -> list[Planned]:
        """Describe the changes, each with its expected conflict."""
        requests = [request_of(change) for change in changes]
        conflicts = await self._moved(changes, requests)
        conflicts |= await self._changed(changes, requests)
        conflicts |= await self._taken(changes, requests)
        return [
            described(self._tree, change, request, conflicts.get(at, ""), self._path_then(change))
            for at, (change, request) in enumerate(zip(changes, requests, strict=True))
        ]

    def _path_then(self, change: LoggedChange) -> str:
        """The path of an inode at the time of a change, if a later rename moves the inode."""
        own = self._log.trails.of(subject_of(change, request_of(change))).own
        path = ""
        for later in map(self._log.change, sorted(own, reverse=True)[:LATER_MAX]):
            if later == change:
                return path
            if isinstance(request := request_of(later), Rename):
                path = below(self._tree, request.parent, request.name)
        return ""

    async def _changed(
        self, changes: Sequence[LoggedChange], requests: Sequence[Change[Any]]
    ) -> dict[int, str]:
        """The changes whose inodes were changed or removed remotely, by position."""
        inodes = {one for pair in zip(changes, requests, strict=True) for one in inodes_of(*pair)}
        bases = {
            inode: base.attributes
            for inode in inodes
            if (base := self._log.base(inode)) and not self._numbers.is_local_only(inode)
        }
        now = await self._queries.attributes({self._numbers.to_remote(one): one for one in bases})
        removed = {inode for inode in bases if inode not in now or not now[inode].links}
        written = {
            inode
            for inode in bases.keys() - removed
            if now[inode].kind is Kind.FILE
            and now[inode].data_version != bases[inode].data_version
            and not was_only_invalidated(bases[inode], now[inode])
        }
        found = {}
        for at, (change, request) in enumerate(zip(changes, requests, strict=True)):
            subject = subject_of(change, request)
            is_removal = isinstance(request, Unlink | RemoveDirectory)
            if subject in removed and not is_removal:
                found[at] = "another client removed it"
            elif subject in written and self._loses_bytes(request):
                is_same_size = isinstance(request, Publish) and request.size == now[subject].size
                found[at] = (
                    "another client changed it" + is_same_size * ", unless the contents are equal"
                )
            elif change.displaced in written:
                found[at] = "another client changed the file that it replaces"
            elif not is_removal and not removed.isdisjoint(directories_of(request)):
                found[at] = "another client removed the directory"
        return found

    def _loses_bytes(self, request: Change[Any]) -> bool:
        """Whether a change conflicts with a remote write. A rename conflicts only as part of a
        save, which gives the old name to another file."""
        if isinstance(request, Rename):
            return bool(self._tree.find(request.parent, request.name))
        return isinstance(request, Publish | Unlink)

    async def _moved(
        self, changes: Sequence[LoggedChange], requests: Sequence[Change[Any]]
    ) -> dict[int, str]:
        """The renames of inodes that were also renamed remotely."""
        found: dict[int, str] = {}

        async def has(directory: int, name: bytes, inode: int) -> bool:
            to_remote = self._numbers.to_remote
            return await self._queries.lookup(to_remote(directory), name) == to_remote(inode)

        async def check(at: int) -> None:
            request, inode = requests[at], changes[at].target
            base = self._log.base(inode)
            if not isinstance(request, Rename) or base is None:
                return
            old, new = (request.parent, request.name), (request.new_parent, request.new_name)
            is_first = old == (base.parent, base.name) and not self._numbers.is_local_only(inode)
            if is_first and not await has(*old, inode) and not await has(*new, inode):
                found[at] = "another client moved it, too"

        await each(check, range(len(changes)))
        return found

    async def _taken(
        self, changes: Sequence[LoggedChange], requests: Sequence[Change[Any]]
    ) -> dict[int, str]:
        """The changes that need a name which another client has taken."""
        found: dict[int, str] = {}

        async def check(at: int) -> None:
            request, change = requests[at], changes[at]
            if isinstance(request, Rename):
                parent, name = request.new_parent, request.new_name
            else:
                parent, name = getattr(request, "parent", 0), getattr(request, "name", b"")
            inode = await self._queries.lookup(self._numbers.to_remote(parent), name)
            is_known = self._log.touches(
                self._numbers.to_local(inode)
            )  # an earlier change moves it
            if inode and not is_known and self._numbers.to_local(inode) != change.displaced:
                found[at] = "another client has taken this name"

        naming = (Create, MakeSymlink, Link, Rename)
        await each(check, [at for at, one in enumerate(requests) if isinstance(one, naming)])
        return found


def described(
    tree: Tree, change: LoggedChange, request: Change[Any], conflict: str = "", path: str = ""
) -> Planned:
    """Describe a change in one line. ``path``: the path of its inode, by default the current
    one."""
    parent: int = getattr(request, "parent", 0)
    if parent:
        path = below(tree, parent, getattr(request, "name", b""))
    else:
        path = path or tree.path(getattr(request, "inode", 0))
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
