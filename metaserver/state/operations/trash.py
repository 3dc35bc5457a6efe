"""The trash: SetTrash, EmptyBin, and the removal of names from it."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.meta import Removed
from ....fs.messages.snapshots import SetTrash
from ....fs.snapshot_inodes import TRASH, split
from ..effects import Context
from ..entries import EmptyBin
from ..tables.catalog import Tables
from ..tables.trash import DEFAULT, Bin, in_bin
from .registry import Perform, operation
from .snapshots import check_version

KEPT_MAX_S = 60 * 24 * 3_600
"""The bins of so long a time fit beside each other for a volume."""


@operation(SetTrash)
def set_trash(tables: Tables, request: SetTrash, payload: Buffer) -> Perform:
    """See the request."""
    check_version(tables)
    if not 0 <= request.seconds <= KEPT_MAX_S:
        raise TideError(Code.INVALID, f"the trash is kept for at most {KEPT_MAX_S // 86_400} days")
    if request.volume != DEFAULT:
        tables.volumes.require(request.volume)

    def perform(context: Context) -> Message:
        tables.trash.set_kept(request.volume, request.seconds)
        return Done()

    return perform


@operation(EmptyBin)
def empty_bin(tables: Tables, request: EmptyBin, payload: Buffer) -> Perform:
    """See the request."""
    found = next((one for one in tables.trash.bins if one.epoch == request.epoch), None)

    def perform(context: Context) -> Message:
        if found is not None:
            tables.trash.remove(found)
        return Done()

    return perform


def bin_with(tables: Tables, number: int) -> Bin:
    """The bin with this number. STALE_HANDLE: it was emptied."""
    found = tables.trash.numbered(number)
    if found is None:
        raise TideError(Code.STALE_HANDLE, "this part of the trash was emptied")
    return found


def discard(tables: Tables, parent: int, name: bytes) -> Perform:
    """Remove a name from a directory in the trash, for good."""
    number, directory = split(parent)
    if number == TRASH:
        raise TideError(Code.NOT_PERMITTED, "the trash is emptied in time")
    where = bin_with(tables, number)
    found = tables.trash.check_discard(where, directory, name)
    above = tables.trash.inode(where, directory)
    if above is None:
        raise TideError(Code.STALE_HANDLE, "this part of the trash was emptied")

    def perform(context: Context) -> Message:
        tables.trash.discard(where, directory, name, context)
        found.links = 0
        return Removed(in_bin(found.attributes(), where), in_bin(above.attributes(), where))

    return perform
