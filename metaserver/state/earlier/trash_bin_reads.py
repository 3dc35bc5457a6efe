"""Reads of *bins*, the hourly trash directories that cluster version 2 has written. Does no I/O.

A bin does not record the permissions at each deletion, so only the owner of the volume's root may
enter it.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from ....fs.attributes import Attributes, Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import READDIR_ENTRIES_MAX
from ....fs.messages import meta
from ....fs.messages.base import Message, Request
from ....fs.snapshot_inodes import split
from ..keys import NUMBER_MAX
from ..machine import State
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE, printable
from ..tables.inode import Inode
from ..tables.trash_records import hour_name
from ..trash_contents import read_contents
from ..trash_view import of_top, shown_xattrs
from .trash_bins import Bin, shown_in_bin


def read_bin(state: State, request: Request[Any], number: int) -> tuple[Message, Buffer]:
    """Answer a read of an inode in a bin."""
    at, inode = split(number)
    where = state.tables.trash.bins.require(at)
    found = inode_in_bin(state, where, inode)
    attributes = shown_in_bin(found.attributes(), where)
    if isinstance(request, meta.Lookup):
        return _lookup(state, where, found, request), b""
    if isinstance(request, meta.ReadDirectory):
        return _list(state, where, found, request), b""
    if isinstance(request, meta.GetXattr | meta.ListXattrs):
        return _xattrs(state, where, attributes, request), b""
    return read_contents(state, request, inode, attributes)


def _xattrs(
    state: State, where: Bin, shown: Attributes, request: meta.GetXattr | meta.ListXattrs
) -> Message:
    inode = split(shown.inode)[1]
    stored = {} if inode == where.volume else state.tables.trash.bins.xattrs(where, inode)
    values = shown_xattrs(shown, stored)
    if isinstance(request, meta.ListXattrs):
        return meta.Names(sorted(values))
    if request.name not in values:
        raise TideError(Code.NO_ATTRIBUTE, f"inode {inode}")
    return meta.Value(values[request.name])


def inode_in_bin(state: State, where: Bin, number: int) -> Inode:
    """An inode in a bin. STALE_HANDLE: the bin does not contain it."""
    found = state.tables.trash.bins.inode(where, number)
    if found is None:
        raise TideError(Code.STALE_HANDLE, f"inode {number} is not in the trash")
    return found


def _lookup(state: State, where: Bin, directory: Inode, request: meta.Lookup) -> meta.EntryReply:
    current = shown_in_bin(directory.attributes(), where)
    if request.name == b".":
        return meta.EntryReply(current, current)
    if request.name == b"..":
        if directory.number == where.volume:
            return meta.EntryReply(of_top(state.tables, where.volume), current)
        above = inode_in_bin(state, where, directory.parent)
        return meta.EntryReply(shown_in_bin(above.attributes(), where), current)
    found = state.tables.trash.bins.find(where, directory.number, request.name)
    if found is None:
        raise TideError(Code.NO_ENTRY, f"{printable(request.name)} in the trash")
    return meta.EntryReply(shown_in_bin(found.attributes(), where), current)


def _list(state: State, where: Bin, directory: Inode, request: meta.ReadDirectory) -> meta.Listing:
    if directory.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY, f"inode {directory.number}")
    if not 0 <= request.cookie <= NUMBER_MAX:
        raise TideError(Code.INVALID, f"cookie {request.cookie}")
    most = max(1, min(request.count_max, READDIR_ENTRIES_MAX))
    found = islice(
        state.tables.trash.bins.listing(where, directory.number, request.cookie), most + 1
    )
    entries = [
        meta.DirectoryEntry(listed.name, listed.cookie, shown_in_bin(inode.attributes(), where))
        for listed, inode in found
    ]
    current = shown_in_bin(directory.attributes(), where)
    return meta.Listing(current, entries[:most], end=len(entries) <= most)


def entries_of_bins(tables: Tables, volume: int, cookie: int) -> Iterator[meta.DirectoryEntry]:
    """The bins of a volume after a cookie. A bin is renamed if the tree has the same hour."""
    top = tables.trash.tree.top(volume)
    for trash_bin in tables.trash.bins.live:
        is_wanted = trash_bin.volume == volume and FIRST_COOKIE + trash_bin.epoch > cookie
        if is_wanted and (root := tables.trash.bins.inode(trash_bin, volume)) is not None:
            name = hour_name(trash_bin.begun_ns)
            if top is not None and tables.trash.tree.find(top, name) is not None:
                name += b".~0~"
            yield meta.DirectoryEntry(
                name, FIRST_COOKIE + trash_bin.epoch, shown_in_bin(root.attributes(), trash_bin)
            )
