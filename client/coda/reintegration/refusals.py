"""Records a change that the servers have refused, so that it can be applied again later."""

from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.errors import TideError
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
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ..disconnected.conflicts import Action, Redo
from ..disconnected.conflicts import Kind as Why
from ..disconnected.records import LoggedChange
from .places import Places
from .upload import Uploads

_SAID = {
    Create: "it could not be created",
    MakeDirectory: "the directory could not be created",
    MakeSymlink: "the link could not be created",
    Link: "another name could not be made for it",
    Unlink: "it could not be removed",
    RemoveDirectory: "the directory could not be removed",
    Rename: "it could not be moved",
    SetAttributes: "its attributes could not be changed",
    SetXattr: "its extended attributes could not be changed",
    RemoveXattr: "its extended attributes could not be changed",
    Publish: "what was written could not be stored",
}


async def report_refused(
    places: Places, uploads: Uploads, request: Change[Any], change: LoggedChange, error: TideError
) -> None:
    """Put a change on the list of conflicts, and keep its bytes."""
    detail = f"{_SAID[type(request)]}: {error}"
    if isinstance(request, Publish):
        inode = request.inode
        kept = await uploads.keep(inode)
        places.report_kept(places.place(inode), detail, inode, kept, places.based_on(inode))
        return
    if isinstance(request, SetAttributes | SetXattr | RemoveXattr):
        places.report(Why.REFUSED, places.place_of(request.inode), detail)
        return
    named: Any = request
    place = named.parent, named.name
    if change.made:
        places.refused(change.made, place)
    theirs = places.based_on(change.target)
    places.report(Why.REFUSED, place, detail, theirs=theirs, redo=_redo(places, request, change))


def _redo(places: Places, request: Change[Any], change: LoggedChange) -> Redo | None:
    match request:
        case Create(kind=Kind.FILE):
            return places.redo(Action.WRITE, change.made)
        case MakeDirectory():
            return places.redo(Action.MKDIR, change.made)
        case MakeSymlink():
            redo = places.redo(Action.SYMLINK, change.made)
            return None if redo is None else replace(redo, link=request.target)
        case Unlink() | RemoveDirectory():
            return Redo(Action.REMOVE)
        case Rename() if not request.flags & RenameFlags.EXCHANGE:
            to = places.there((request.new_parent, request.new_name))
            return Redo(Action.MOVE, to=to, replaces=places.based_on(change.displaced))
    return None
