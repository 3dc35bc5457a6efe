"""Operations that repair the findings of the state check."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.quotas import Owner
from .. import keys
from ..effects import Context
from ..entries import CorrectCounts, CorrectRecords, CorrectUsage, RaiseNumbers, Reconnect
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE, printable
from ..tables.inode import Inode
from ..tables.usage_counting import key_of
from .registry import Perform, operation

LOST_FOUND = b"lost+found"
_CORRECTED = frozenset(
    key[0]
    for key in (
        keys.INODE,
        keys.DENTRY,
        keys.LISTING,
        keys.XATTR,
        keys.INLINE,
        keys.ORPHAN,
        keys.MAP,
        keys.SPANS,
        keys.DROPPED,
        keys.CHUNK,
        keys.VOLUME,
        keys.TRASHED,
        keys.BACK_REFERENCE,
        keys.WRITER,
        keys.WRITTEN,
        keys.ALIAS,
        keys.REFERENCE,
        keys.BASE,
    )
)
"""The tables of files and volumes. Other tables may also have data in memory."""


@operation(CorrectRecords)
def correct_records(tables: Tables, request: CorrectRecords, payload: Buffer) -> Perform:
    """Apply ``CorrectRecords``."""
    for change in request.changes:
        if not change.key or change.key[0] not in _CORRECTED:
            raise TideError(Code.INVALID, f"record {change.key!r} cannot be corrected")
        _check_unchanged(tables, change.key, change.before)

    def perform(context: Context) -> Message:
        for change in request.changes:
            if change.after is None:
                tables.kv.delete(change.key)
            elif change.after != change.before:
                tables.kv.put(change.key, change.after)
        tables.inodes.paths.clear()
        return Done()

    return perform


@operation(Reconnect)
def reconnect(tables: Tables, request: Reconnect, payload: Buffer) -> Perform:
    """Apply ``Reconnect``. The link count of a directory is left to the next check."""
    _check_unchanged(tables, keys.numbered(keys.INODE, request.inode), request.record)
    inode = tables.inodes.require(request.inode)
    top = tables.inodes.linked_directory(inode.volume)
    entry = tables.names.find(top, LOST_FOUND)
    lost_found = None if entry is None else tables.inodes.directory(entry.inode)
    parent = tables.inodes.get(request.directory)
    name = b"inode-%d" % inode.number
    if lost_found is not None and tables.names.find(lost_found, name) is not None:
        raise TideError(Code.EXISTS, f"{printable(name)} in {printable(LOST_FOUND)}")

    def perform(context: Context) -> Message:
        found = lost_found or _create_lost_found(tables, top, context.time_ns)
        if parent is not None:
            before = tables.names.find(parent, request.name)
            if before is not None and before.inode == inode.number:
                tables.names.remove(parent, request.name, before, context.time_ns)
                tables.inodes.put(parent)
        if inode.kind is not Kind.DIRECTORY:
            inode.links = 1
        tables.names.add(found, name, inode, context.time_ns)
        inode.changed(context.time_ns)
        tables.inodes.put(found)
        tables.inodes.put(inode)
        return Done()

    return perform


def _create_lost_found(tables: Tables, top: Inode, time_ns: int) -> Inode:
    lost_found = tables.inodes.new(Kind.DIRECTORY, 0o700, 0, 0, time_ns, volume=top.volume)
    lost_found.links = 2
    lost_found.next_cookie = FIRST_COOKIE
    tables.names.add(top, LOST_FOUND, lost_found, time_ns)
    tables.inodes.put(top)
    return lost_found


@operation(CorrectCounts)
def correct_counts(tables: Tables, request: CorrectCounts, payload: Buffer) -> Perform:
    """Apply ``CorrectCounts``."""

    def perform(context: Context) -> Message:
        totals = tables.totals
        totals.inodes += request.inodes
        totals.stored_bytes += request.stored_bytes
        totals.chunks += request.chunks
        totals.mounted_inodes += request.mounted_inodes
        totals.mounted_bytes += request.mounted_bytes
        volumes = {volume.root: volume for volume in tables.volumes.all()}
        for change in request.volumes:
            volume = volumes.get(change.volume)
            if volume is not None:
                volume.inodes += change.inodes
                volume.stored_bytes += change.stored_bytes
                tables.volumes.put(volume)
        for change in request.in_trash:
            tables.trash.correct(change.volume, change.inodes, change.stored_bytes)
        return Done()

    return perform


@operation(CorrectUsage)
def correct_usage(tables: Tables, request: CorrectUsage, payload: Buffer) -> Perform:
    """Apply ``CorrectUsage``."""
    amounts = [*map(int, request.amounts)]

    def perform(context: Context) -> Message:
        if request.directory:
            tables.sizes.add(request.directory, amounts)
        else:
            tables.owners.counters.add(key_of(Owner(*request.owner)), amounts)
        return Done()

    return perform


@operation(RaiseNumbers)
def raise_numbers(tables: Tables, request: RaiseNumbers, payload: Buffer) -> Perform:
    """Apply ``RaiseNumbers``."""
    if max(request.next_inode, request.next_handle) > keys.NUMBER_MAX:
        raise TideError(Code.INVALID, f"{request} exceeds the range of numbers")

    def perform(context: Context) -> Message:
        totals = tables.totals
        totals.next_inode = max(totals.next_inode, request.next_inode)
        totals.next_handle = max(totals.next_handle, request.next_handle)
        return Done()

    return perform


def _check_unchanged(tables: Tables, key: bytes, before: bytes | None) -> None:
    if tables.kv.get(key) != before:
        raise TideError(Code.STALE_VERSION, f"record {key!r} has changed since it was checked")
