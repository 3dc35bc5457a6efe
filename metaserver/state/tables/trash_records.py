"""The records of the trash, and their keys.

| key                                   | value                                              |
|---------------------------------------|----------------------------------------------------|
| 0x90 directory                        | TrashDirectory                                     |
| 0x91 hour, directory, ``n``, name     | TrashEntry                                         |
| 0x91 hour, directory, ``c``, cookie   | the name, raw                                      |
| 0x91 hour, directory, ``v``, stem     | the number of the last earlier version of a name   |
| 0x91 hour, directory, ``x``, name     | an extended attribute of the directory, raw        |
| 0x92 inode, directory, cookie         | nothing: the inode has this name in the trash      |
| 0x93 volume, hour                     | Hour; volume 0: it is purged, and to be swept      |
| 0x93 volume, 0                        | the number of the volume's top directory           |
| 0x94 inode                            | Deleted                                            |

An *hour* is the number of an hourly directory. The top directory of a volume is in hour 0.
"""

from typing import NamedTuple

import msgspec

from ....fs.codec import pack
from ....fs.messages.trash import NO_USER
from .. import keys

NAME = b"n"
COOKIE = b"c"
VERSION = b"v"
XATTR = b"x"
TAG_AT = 17
PURGED = 0
"""In place of the volume of an hour."""
TOP = 0
"""In place of an hour."""


class Permissions(NamedTuple):
    """The fields that determine who may use an inode. ``acl``: empty if it has none."""

    mode: int
    uid: int
    gid: int
    acl: bytes


class TrashDirectory(msgspec.Struct):
    """A directory as it was when names below it were deleted. ``source`` is its inode."""

    number: int
    hour: int
    parent: int
    volume: int
    source: int
    mode: int = 0
    uid: int = 0
    gid: int = 0
    atime_ns: int = 0
    mtime_ns: int = 0
    ctime_ns: int = 0
    caching: str = ""
    has_xattrs: bool = False
    source_change: int = 0
    """The ``change`` of the source if only deletions have changed it since the times were taken."""
    entries: int = 0
    subdirectories: int = 0
    next_cookie: int = 3
    version: int = 1
    deleted_ns: int = 0
    """The cluster time when the source was removed; 0: it is only an ancestor of deleted names."""
    restored_as: int = 0
    """The inode that its entries are being restored to; 0: none."""
    process: int = 0
    """The process that removed the source; 0: unknown."""
    deleter: int = NO_USER
    """The user of that process."""


class TrashEntry(NamedTuple):
    """An entry of a trash directory. ``target``: an inode, or the number of a TrashDirectory."""

    target: int
    is_directory: bool
    cookie: int
    deleted_ns: int = 0
    """The cluster time of the deletion. A directory has it in its own record."""
    is_replaced: bool = False
    original: bytes = b""
    """For an earlier version: the name that was deleted."""
    process: int = 0
    """The process that deleted it; 0: unknown. A directory has it in its own record."""
    deleter: int = NO_USER
    """The user who deleted or replaced it. A directory has it in its own record."""
    data_version: int = 0
    """That of the file at the deletion; 0: unknown."""


def packed(record: TrashDirectory | TrashEntry) -> bytes:
    """The stored form, which omits an unknown deleter, and the version that limits a deleter."""
    if isinstance(record, TrashEntry):
        return pack(record[:-2] if record.deleter == NO_USER else record)
    fields = msgspec.structs.astuple(record)
    return pack(fields[:-1] if record.deleter == NO_USER else fields)


class Hour(NamedTuple):
    """An hourly directory of a volume. ``last_ns``: the cluster time of its last deletion."""

    volume: int
    number: int
    last_ns: int


class Deleted(msgspec.Struct):
    """An inode other than a directory that has names in the trash.

    Only `metaserver/upgrade/trash.py` uses the permissions and the data version.
    """

    permissions: Permissions = Permissions(0, 0, 0, b"")
    data_version: int = 0
    names: int = 0
    wall_ns: int = 0
    """The wall-clock time of the last deletion."""
    log_index: int = 0
    """The entry that changed this record last."""


def directory_key(number: int) -> bytes:
    """The key of a TrashDirectory."""
    return keys.numbered(keys.TRASH_DIRECTORY, number)


def key_in(directory: TrashDirectory, tag: bytes, rest: bytes = b"") -> bytes:
    """The key of a record that belongs to a directory, or the prefix of all with this tag."""
    return keys.paired(keys.TRASH_ENTRY, directory.hour, directory.number) + tag + rest


def cookie_key(directory: TrashDirectory, cookie: int) -> bytes:
    """The key of the name with this cookie."""
    return key_in(directory, COOKIE, cookie.to_bytes(8, "big"))


def link_key(inode: int, directory: int, cookie: int) -> bytes:
    """The key of the reference from an inode to one of its names."""
    return keys.tripled(keys.TRASH_LINK, inode, directory, cookie)


def hour_key(volume: int, hour: int) -> bytes:
    """The key of an Hour."""
    return keys.paired(keys.TRASH_HOUR, volume, hour)


def deleted_key(inode: int) -> bytes:
    """The key of a Deleted."""
    return keys.numbered(keys.TRASH_INODE, inode)


HOUR_NS = 3_600 * 10**9
_MARCH_0_TO_1970 = 719_468
"""Days from the 1st of March of the year 0."""


def hour_name(wall_ns: int) -> bytes:
    """The beginning of the hour in UTC: ``2026-03-01T12Z``."""
    days, hour = divmod(wall_ns // HOUR_NS, 24)
    return b"%04d-%02d-%02dT%02dZ" % (*_date(days), hour)


def _date(days: int) -> tuple[int, int, int]:
    """Return year, month and day for a number of days since 1970. The calculation starts each year
    in March, so that the 29th of February is the last day of a year."""
    days += _MARCH_0_TO_1970
    era, day_of_era = divmod(days, 146_097)  # an era has 400 years
    year = (day_of_era - day_of_era // 1_460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year + year // 4 - year // 100)
    month = (5 * day_of_year + 2) // 153
    day = day_of_year - (153 * month + 2) // 5 + 1
    return era * 400 + year + (month >= 10), (month + 2) % 12 + 1, day
