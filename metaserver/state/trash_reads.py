"""Reads of what is in the trash. Pure.

``.trash`` in the root of a volume has a directory for each hour in which something was deleted, and
in that are the names with the directories that led to them.
"""

from itertools import islice
from typing import Any

import msgspec

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import READDIR_ENTRIES_MAX
from ...fs.messages import meta
from ...fs.messages.base import Message, Request
from ...fs.snapshot_inodes import TRASH, TRASH_NAME, inode_in, split
from .keys import NUMBER_MAX
from .machine import State
from .operations.trash import bin_with
from .tables.dentries import FIRST_COOKIE, printable
from .tables.inode import Inode
from .tables.trash import BIN_NS, Bin, in_bin

_MARCH_0_TO_1970 = 719_468
"""Days from the 1st of March of the year 0."""


def is_trash(state: State, request: meta.Lookup) -> bool:
    """Whether a name is that of the trash of a volume that has some. Something that somebody has
    made with this name is what it is."""
    return (
        request.name == TRASH_NAME
        and any(one.volume == request.parent for one in state.tables.trash.bins)
        and not state.resolve(request.parent, TRASH_NAME)
    )


def look_up_trash(state: State, request: meta.Lookup) -> meta.Entry:
    """The directory with all bins of a volume."""
    return meta.Entry(_top(state, request.parent), state.attributes(request.parent))


def read_trash(state: State, request: Request[Any], number: int) -> tuple[Message, Buffer]:
    """The answer to a read of what has this number."""
    at, inode = split(number)
    if at == TRASH:
        return _read_top(state, request, inode), b""
    where = bin_with(state.tables, at)
    found = inode_there(state, where, inode)
    attributes = in_bin(found.attributes(), where)
    if isinstance(request, meta.Lookup):
        return _lookup(state, where, found, request), b""
    if isinstance(request, meta.ReadDirectory):
        return _list(state, where, found, request), b""
    if isinstance(request, meta.GetXattr | meta.ListXattrs):
        return _xattrs(state, where, inode, request), b""
    return _read_bytes(state, request, inode, attributes)


def _read_bytes(
    state: State, request: Request[Any], inode: int, attributes: Attributes
) -> tuple[Message, Buffer]:
    if isinstance(request, meta.GetAttributes):
        return meta.Node(attributes), b""
    if isinstance(request, meta.ReadLink):
        return meta.Target(state.read_link(inode)), b""
    if isinstance(request, meta.GetExtents):
        extents = state.extents(inode, request.offset)
        return msgspec.structs.replace(extents, attributes=attributes), b""
    _, inline = state.content(inode)
    return meta.Content(attributes, inline is not None), inline or b""


def _xattrs(
    state: State, where: Bin, inode: int, request: meta.GetXattr | meta.ListXattrs
) -> Message:
    values = state.tables.trash.xattrs(where, inode)
    if isinstance(request, meta.ListXattrs):
        return meta.Names(sorted(values))
    if request.name not in values:
        raise TideError(Code.NO_ATTRIBUTE, f"inode {inode}")
    return meta.Value(values[request.name])


def inode_there(state: State, where: Bin, number: int) -> Inode:
    """An inode in a bin. STALE_HANDLE: it is not there."""
    found = state.tables.trash.inode(where, number)
    if found is None:
        raise TideError(Code.STALE_HANDLE, f"inode {number} is not in the trash")
    return found


def _lookup(state: State, where: Bin, directory: Inode, request: meta.Lookup) -> meta.Entry:
    here = in_bin(directory.attributes(), where)
    if request.name == b".":
        return meta.Entry(here, here)
    if request.name == b"..":
        if directory.number == where.volume:
            return meta.Entry(_top(state, where.volume), here)
        above = inode_there(state, where, directory.parent)
        return meta.Entry(in_bin(above.attributes(), where), here)
    found = state.tables.trash.find(where, directory.number, request.name)
    if found is None:
        raise TideError(Code.NO_ENTRY, f"{printable(request.name)} in the trash")
    return meta.Entry(in_bin(found.attributes(), where), here)


def _list(state: State, where: Bin, directory: Inode, request: meta.ReadDirectory) -> meta.Listing:
    if directory.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY, f"inode {directory.number}")
    if not 0 <= request.cookie <= NUMBER_MAX:
        raise TideError(Code.INVALID, f"cookie {request.cookie}")
    most = max(1, min(request.count_max, READDIR_ENTRIES_MAX))
    found = islice(state.tables.trash.listing(where, directory.number, request.cookie), most + 1)
    entries = [
        meta.DirectoryEntry(listed.name, listed.cookie, in_bin(inode.attributes(), where))
        for listed, inode in found
    ]
    here = in_bin(directory.attributes(), where)
    return meta.Listing(here, entries[:most], end=len(entries) <= most)


# --- the directory .trash ------------------------------------------------------------------------


def _name_of(one: Bin) -> bytes:
    days, hour = divmod(one.begun_ns // BIN_NS, 24)
    year, month, day = _date(days)
    return b"%04d-%02d-%02dT%02dZ" % (year, month, day, hour)


def _date(days: int) -> tuple[int, int, int]:
    """Year, month and day, so many days after 1970 began. The year is counted from March on, so
    that the 29th of February is the last day of one."""
    days += _MARCH_0_TO_1970
    era, day_of_era = divmod(days, 146_097)  # of 400 years
    year = (day_of_era - day_of_era // 1_460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year + year // 4 - year // 100)
    month = (5 * day_of_year + 2) // 153
    day = day_of_year - (153 * month + 2) // 5 + 1
    return era * 400 + year + (month >= 10), (month + 2) % 12 + 1, day


def _read_top(state: State, request: Request[Any], volume: int) -> Message:
    here = _top(state, volume)
    mine = [one for one in state.tables.trash.bins if one.volume == volume]
    if isinstance(request, meta.GetAttributes):
        return meta.Node(here)
    if isinstance(request, meta.Lookup):
        if request.name in (b".", b".."):
            above = here if request.name == b"." else state.attributes(volume)
            return meta.Entry(above, here)
        for one in mine:
            if _name_of(one) == request.name:
                return meta.Entry(_root(state, one), here)
        raise TideError(Code.NO_ENTRY, f"{printable(request.name)} in the trash")
    if isinstance(request, meta.ReadDirectory):
        entries = [
            meta.DirectoryEntry(_name_of(one), FIRST_COOKIE + one.epoch, _root(state, one))
            for one in mine
            if FIRST_COOKIE + one.epoch > request.cookie
        ]
        most = max(1, request.count_max)
        return meta.Listing(here, entries[:most], end=len(entries) <= most)
    if isinstance(request, meta.ListXattrs):
        return meta.Names([])
    if isinstance(request, meta.GetXattr):
        raise TideError(Code.NO_ATTRIBUTE, f"inode {here.inode}")
    raise TideError(Code.IS_A_DIRECTORY, f"inode {here.inode}")


def _root(state: State, one: Bin) -> Attributes:
    return in_bin(inode_there(state, one, one.volume).attributes(), one)


def _top(state: State, volume: int) -> Attributes:
    above = state.attributes(volume)
    count = sum(one.volume == volume for one in state.tables.trash.bins)
    return msgspec.structs.replace(
        above,
        inode=inode_in(TRASH, volume),
        links=2 + count,
        size=count,
        stored_bytes=0,
        has_xattrs=False,
        caching="",
    )
