"""Describes logged changes for the user. Does no I/O."""

from typing import Any, NamedTuple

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
from ...salvage.changes import new_attributes
from ..tree.records import LoggedChange, request_of
from ..tree.tree import Tree, path_of


class Planned(NamedTuple):
    """One change, described for the user."""

    what: str
    path: str
    bytes: int
    conflict: str
    """The reason for the conflict; empty: no conflict."""


def described(
    tree: Tree, change: LoggedChange, request: Change[Any], conflict: str = "", path: str = ""
) -> Planned:
    """Describe a change in one line. ``path``: the path of its inode, by default the current
    one."""
    parent: int = getattr(request, "parent", 0)
    if parent:
        path = path_of(tree, (parent, getattr(request, "name", b"")))
    else:
        path = path or tree.path(getattr(request, "inode", 0))
    size = 0
    match request:
        case Create() | MakeSymlink():
            what = f"create {path}"
        case MakeDirectory():
            what = f"create the directory {path}"
        case Link():
            others = (path_of(tree, entry) for entry in tree.names_of(request.inode))
            first = next((other for other in others if other != path), "a file")
            what = f"create {path} as another name of {first}"
        case Unlink() | RemoveDirectory():
            what = f"remove {path}"
        case Rename():
            what = f"move {path} to {path_of(tree, (request.new_parent, request.new_name))}"
        case Publish():
            size = request.size
            what = f"write {path} ({format_size(size)})"
        case SetXattr() | RemoveXattr():
            what = f"set {request.name.decode(errors='backslashreplace')} of {path}"
        case _:
            what = f"set the attributes of {path}"
    return Planned(what, path, size, conflict)


def in_full(tree: Tree, change: LoggedChange) -> str:
    """Describe a change in enough detail to repeat it manually."""
    request = request_of(change)
    what = described(tree, change, request).what
    match request:
        case MakeSymlink():
            what += f" as a symbolic link to {request.target.decode(errors='backslashreplace')}"
        case SetXattr():
            what += f" to {request.value!r}"
        case RemoveXattr():
            what = f"remove the attribute {what.removeprefix('set ')}"
        case SetAttributes():
            what = ", ".join([what, *new_attributes(request)])
    return what
