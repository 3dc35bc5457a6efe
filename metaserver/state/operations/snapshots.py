"""Snapshots of directories: CreateSnapshot, RemoveSnapshot, SetSchedule, CopyOnWrite."""

from ....fs.codec import Buffer, pack
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, SetSchedule, Snapshot
from ....fs.replicated_limits import SCHEDULED_MAX
from ....fs.snapshot_inodes import EXTENDED_END, EXTENDED_INODE_END, INODE_END, NUMBER_END, TRASH
from .. import keys
from ..effects import ChunksDropped, Context
from ..entries import CopyOnWrite
from ..history import SnapshotRecord
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.inode import Inode
from .checks import check_name
from .registry import Perform, operation

_FIRST_NUMBERS = range(1, TRASH)
_EXTENDED_NUMBERS = range(NUMBER_END, EXTENDED_END)


@operation(CreateSnapshot)
def create_snapshot(tables: Tables, request: CreateSnapshot, payload: Buffer) -> Perform:
    """Apply ``CreateSnapshot``."""
    if tables.totals.next_inode > INODE_END:
        raise TideError(Code.NO_SPACE, f"inode numbers above {INODE_END} cannot be in snapshots")
    check_name(request.name)
    directory = tables.inodes.linked_directory(request.directory)
    existing = tables.history.list.named(request.directory, request.name)
    if existing is not None:
        if request.nonce and existing.nonce == request.nonce:
            return lambda context: described(existing)
        raise TideError(
            Code.EXISTS, f"directory {directory.number} has a snapshot {printable(request.name)}"
        )
    _check_limits(tables)

    def perform(context: Context) -> Message:
        _names_changed(tables, directory)
        record = SnapshotRecord(
            context.log_index,
            _next_number(tables),
            directory.number,
            request.name,
            context.time_ns,
            directory.volume,
            request.nonce,
            request.floor,
        )
        tables.history.begin(record)
        return described(record)

    return perform


@operation(RemoveSnapshot)
def remove_snapshot(tables: Tables, request: RemoveSnapshot, payload: Buffer) -> Perform:
    """Apply ``RemoveSnapshot``. The directory may have been deleted."""
    found = tables.history.list.named(request.directory, request.name)
    if found is None:
        raise TideError(
            Code.NO_ENTRY,
            f"directory {request.directory} has no snapshot {printable(request.name)}",
        )
    directory = tables.inodes.get(request.directory)

    def perform(context: Context) -> Message:
        if directory is not None:
            _names_changed(tables, directory)
        tables.history.end(found)
        return Done()

    return perform


@operation(SetSchedule)
def set_schedule(tables: Tables, request: SetSchedule, payload: Buffer) -> Perform:
    """Apply ``SetSchedule``. The directory of a schedule that ends may have been deleted."""
    if not (0 <= request.hourly <= SCHEDULED_MAX and 0 <= request.daily <= SCHEDULED_MAX):
        raise TideError(Code.INVALID, f"at most {SCHEDULED_MAX} snapshots of a kind can be kept")
    is_scheduled = request.hourly or request.daily
    if is_scheduled:
        tables.inodes.linked_directory(request.directory)
    elif request.directory < 0:
        raise TideError(Code.STALE_HANDLE, f"inode {request.directory}")

    def perform(context: Context) -> Message:
        key = keys.numbered(keys.SCHEDULE, request.directory)
        if is_scheduled:
            tables.kv.put(key, pack((request.hourly, request.daily)))
        else:
            tables.kv.delete(key)
        return Done()

    return perform


@operation(CopyOnWrite)
def copy_on_write(tables: Tables, request: CopyOnWrite, payload: Buffer) -> Perform:
    """Apply ``CopyOnWrite``."""
    chunk = tables.chunks.record_or_alias(request.handle)
    if chunk is None or not tables.chunks.is_in_file(request.handle, chunk):
        raise TideError(Code.LAYOUT_CHANGED, f"chunk {request.handle:016x} is in no file")

    def perform(context: Context) -> Message:
        unused = tables.chunks.copied_on_write(
            request.handle, request.copy, request.version, request.length
        )
        context.effects.extend(ChunksDropped.each(unused))
        return Done()

    return perform


def described(record: SnapshotRecord) -> Snapshot:
    """Return a snapshot as clients see it."""
    return Snapshot(record.number, record.directory, record.name, record.made_ns)


def _names_changed(tables: Tables, directory: Inode) -> None:
    """Raise the directory's versions, so that clients revalidate ``.snapshots`` and its entries."""
    directory.change += 1
    directory.data_version += 1
    tables.inodes.put(directory)


def _check_limits(tables: Tables) -> None:
    """Raise NO_SPACE if no further snapshot can be created."""
    snapshots = tables.history.list
    count = len(snapshots.live)
    most = tables.history.snapshots_max
    if count >= most:
        raise TideError(
            Code.NO_SPACE, f"there are {most} snapshots, which is the limit: remove some"
        )
    is_full = count - snapshots.extended >= len(_FIRST_NUMBERS)
    if is_full and tables.totals.next_inode > EXTENDED_INODE_END:
        raise TideError(
            Code.NO_SPACE,
            f"with inode numbers above {EXTENDED_INODE_END} there are only"
            f" {len(_FIRST_NUMBERS)} snapshot numbers, and all are in use: remove the oldest"
            " snapshots",
        )


def _next_number(tables: Tables) -> int:
    """Choose a number that has long been unused: programs and clients may cache inode numbers.

    The numbers form a cycle. It includes the extended range if half of the first range is in use.
    """
    number = tables.totals.snapshot
    may_extend = tables.totals.next_inode <= EXTENDED_INODE_END
    is_crowded = len(tables.history.list.live) > len(_FIRST_NUMBERS) // 2
    while True:
        number += 1
        if number == _FIRST_NUMBERS.stop and may_extend and is_crowded:
            number = _EXTENDED_NUMBERS.start
        elif not (number in _FIRST_NUMBERS or (may_extend and number in _EXTENDED_NUMBERS)):
            number = _FIRST_NUMBERS.start
        if tables.history.list.numbered(number) is None:
            tables.totals.snapshot = number
            return number
