"""The trash: SetTrash, EmptyBin, PurgeHour, and the removal of names from it."""

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.meta import Removed
from ....fs.messages.snapshots import SetTrash
from ....fs.snapshot_inodes import TRASH, split
from .. import trash_view
from ..effects import Context
from ..entries import EmptyBin, PurgeHour
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.trash import DEFAULT
from ..tables.trash_bins import Bin, in_bin
from ..versions import SNAPSHOTS
from .checks import check_supported
from .registry import Perform, operation, unconditional

RETENTION_MAX_S = 60 * 24 * 3_600
"""The longest retention. It is limited because a volume's hourly directories are searched
linearly."""


@operation(SetTrash)
def set_trash(tables: Tables, request: SetTrash, payload: Buffer) -> Perform:
    """Apply ``SetTrash``."""
    check_supported(tables, SNAPSHOTS)
    if not 0 <= request.seconds <= RETENTION_MAX_S:
        raise TideError(
            Code.INVALID, f"the trash is kept for at most {RETENTION_MAX_S // 86_400} days"
        )
    if request.volume != DEFAULT:
        tables.volumes.require(request.volume)

    def perform(context: Context) -> Message:
        tables.trash.set_retention(request.volume, request.seconds)
        return Done()

    return perform


@operation(EmptyBin)
def empty_bin(tables: Tables, request: EmptyBin, payload: Buffer) -> Perform:
    """Apply ``EmptyBin``."""
    found = next((one for one in tables.trash.bins.live if one.epoch == request.epoch), None)

    def perform(context: Context) -> Message:
        if found is not None:
            tables.trash.bins.remove(found)
        return Done()

    return perform


@unconditional(PurgeHour)
def purge_hour(tables: Tables, request: PurgeHour, context: Context) -> None:
    """Apply ``PurgeHour``."""
    for directory, cookie in request.only:
        tables.trash.tree.purge_file(directory, cookie, context)
    if not request.only:
        tables.trash.tree.purge(request.volume, request.hour, context)


def bin_with(tables: Tables, number: int) -> Bin:
    """Return the hourly directory of cluster version 2 with this number. STALE_HANDLE: purged."""
    found = tables.trash.bins.numbered(number)
    if found is None:
        raise TideError(Code.STALE_HANDLE, "this part of the trash was purged")
    return found


def discard(tables: Tables, parent: int, name: bytes, *, is_directory: bool) -> Perform:
    """Remove a name permanently from a directory in the trash."""
    is_top = split(parent)[0] == TRASH
    if not tables.totals.migrated_index or not (is_top or trash_view.is_in_tree(tables, parent)):
        return _discard_in_bin(tables, parent, name)
    tree, where = tables.trash.tree, f"{printable(name)} in the trash"
    directory = trash_view.directory_at(tables, parent)
    entry = tree.find(directory, name)
    if entry is None:
        raise TideError(Code.NO_ENTRY, where)
    if entry.is_directory != is_directory:
        raise TideError(Code.NOT_A_DIRECTORY if is_directory else Code.IS_A_DIRECTORY, where)
    before = trash_view.attributes_at(tables, trash_view.number_of(entry))
    if is_directory and before.size:
        raise TideError(Code.NOT_EMPTY, where)

    def perform(context: Context) -> Message:
        tree.remove(directory, name, entry, context)
        tree.put(directory)
        removed = replace(before, links=0, change=before.change + 1)
        if not is_directory and tree.has_name(entry.target):
            removed = trash_view.attributes_at(tables, before.inode)
        return Removed(removed, trash_view.of_directory(tables, directory))

    return perform


def _discard_in_bin(tables: Tables, parent: int, name: bytes) -> Perform:
    number, directory = split(parent)
    if number == TRASH:
        raise TideError(Code.NOT_PERMITTED, "this directory is purged when it expires")
    where = bin_with(tables, number)
    found = tables.trash.bins.check_discard(where, directory, name)
    above = tables.trash.bins.inode(where, directory)
    if above is None:
        raise TideError(Code.STALE_HANDLE, "this part of the trash was purged")

    def perform(context: Context) -> Message:
        tables.trash.bins.discard(where, directory, name, context)
        found.links = 0
        return Removed(in_bin(found.attributes(), where), in_bin(above.attributes(), where))

    return perform
