"""Creates a real ``.trash`` directory at the top of a volume when a program writes to that name.

cp(1) and rsync(1) find the virtual directory, and so do not create the ``.trash`` of the tree that
they copy. The leader creates it on the first change that is addressed to the virtual directory.
"""

from typing import Any

from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.messages import meta
from ...fs.messages.access import Access
from ...fs.snapshot_inodes import TRASH, TRASH_NAME, inode_in, split
from ..sessions.coherence import perform_own
from ..state.rights import Rights
from .leader import Leader

_DIRECTORY_FIELD: dict[type, str] = {
    meta.Create: "parent",
    meta.MakeDirectory: "parent",
    meta.MakeSymlink: "parent",
    meta.Link: "parent",
    meta.Rename: "new_parent",
    meta.SetAttributes: "inode",
}
_TOPS = range(inode_in(TRASH, 0), inode_in(TRASH + 1, 0))


def is_in_virtual_trash(request: meta.Change[Any]) -> bool:
    """Whether a change adds a name to the top directory of a trash, or sets its attributes."""
    field = _DIRECTORY_FIELD.get(type(request))
    return field is not None and getattr(request, field) in _TOPS


async def redirected(
    leader: Leader, request: meta.Change[Any], access: Access | None
) -> meta.Change[Any]:
    """The same change, addressed to the real directory. ``access``: the client's limits, if any."""
    state = leader.state
    field = _DIRECTORY_FIELD[type(request)]
    volume = split(getattr(request, field))[1]
    root = state.attributes(volume)
    if not state.resolve(volume, TRASH_NAME):
        uid, gid = (getattr(request, name, None) for name in ("uid", "gid"))
        owner = (root.uid if uid is None else uid), (root.gid if gid is None else gid)
        creation = meta.MakeDirectory(volume, TRASH_NAME, root.mode & 0o777, *owner)
        if access is not None:
            Rights(state.tables, access).check(creation)
        try:
            await perform_own(leader.driver, leader.coherence, creation)
        except TideError as error:
            if error.code is not Code.EXISTS:
                raise
    return replace(request, **{field: state.resolve(volume, TRASH_NAME)})
