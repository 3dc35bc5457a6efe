"""Everything that the workload leaves out, in one list. Each entry is a difference that the kernel
causes (docs/reference/posix.md and locks.md), or a call for which local disks have no single
result.
"""

from enum import Enum


class Omission(Enum):
    """The value is the rule, as in docs/reference/local-disk.md."""

    ATIME = "atime is not compared, because the kernel does not report cached reads"
    SPACE = "Block counts, the positions of holes, and the size and link count of a directory vary among local file systems"  # noqa: E501
    UNSUPPORTED = "A call that the local file system does not support is not made"
    DIRECT = "Only a TideFS mount gets O_DIRECT, because a local disk requires alignment"
    SET_GROUP_ID = "No file gets set-group-id without group execute permission"
    TIMES_OF_STORES = "A program that stores through a mapping compares no timestamps"
    SAME_XATTR = "Setting an extended attribute to its current value counts as a change, as on tmpfs but not on ext4"  # noqa: E501
    BEYOND_THE_END = "A mapping is not accessed while it is longer than its file"
    MAPPED_APPENDER = "Before Linux 6.6, a file that is open for appending gets no shared mapping"
    UNSYNCED_STORE = "On two mounts, msync(2) follows each store"
    OLD_SIZE = "On two mounts, fstat(2) precedes an access to a mapping that would raise SIGBUS"
    OLD_OWNER = "On two mounts, fstat(2) precedes fchmod(2) and futimens(3)"
    UNLEASED_PAGES = "On two `uncached` mounts, read(2) precedes each access to a mapping"
    APPEND_POSITION = "On two mounts, the file position is reset after an append"
    LATE_RELEASE = "On two mounts, an open file is unlocked before it is closed"
    DIRECTORY_LOCK = "On two mounts, directories are not locked"
    MOVED_DIRECTORY = "On two mounts, directories are not moved to another parent"


class LeftOutError(Exception):
    """The call is made on neither side: an ``Omission`` applies, or its descriptor is not open."""
