"""The attributes of an inode."""

from enum import IntEnum

from .messages.base import Message
from .replicated_limits import WRITE_AGE_MAX_MS

MODE_XATTR = b"user.tidefs.mode"
"""The extended attribute that sets the consistency mode of a directory tree. It is transmitted in
``Attributes``, and not stored with the other extended attributes."""
OWN_MODE_XATTR = b"system.tidefs.mode"
"""Virtual: the mode that was set for the directory itself, or an empty value."""
PASSTHROUGH_XATTR = b"system.tidefs.passthrough"
"""Virtual: 1 if the mount uses FUSE passthrough, and therefore stays read-only; otherwise 0."""
SHARING_XATTR = b"system.tidefs.sharing"
"""Virtual: the mode that serves the inode, if copy_file_range(2) within that mode shares the data
of snapshots. Otherwise the attribute is missing."""
QUOTA_XATTR = b"system.tidefs.quota"
"""Virtual: the bytes and the inodes that the volume's quota leaves, in decimal, with a space
between them; -1: no limit. It is missing while the cluster cannot share data."""
CAPABILITY = b"security.capability"
BACKUP_XATTR = b"trusted.tidefs.backup"
"""Of the root: the time of the last complete file backup, in decimal nanoseconds."""
FAILED_BACKUP_XATTR = b"trusted.tidefs.failed_backup"
"""Of the root: the run of the last file backup, if it has failed."""
RESTORE_XATTR = b"trusted.tidefs.restore"
"""Of a volume's root: the progress of an unfinished restore from a file backup."""
MIRROR_XATTR = b"trusted.tidefs.mirror"
"""Of the root of a mirror's target volume: the time of its data, and the lag above which the leader
warns. Both are decimal nanoseconds, with a space between them."""
MIRROR_ROUND_XATTR = b"trusted.tidefs.mirror_round"
"""Of the same root: the name of the snapshot to which a promotion would return."""
MIRROR_STATE_XATTR = b"trusted.tidefs.mirror_state"
"""Marks the root of the volume in which mirrors store their state."""
MIRROR_OBSTACLES_XATTR = b"trusted.tidefs.mirror_obstacles"
"""Of the same root: a line of text for each volume that a promotion would not serve."""
MIRROR_NEEDED_XATTR = b"trusted.tidefs.mirror_needed"
"""Of the same root: the roots of the standbys that a promotion needs, in decimal, with spaces."""
COMPARED_ROUND_XATTR = b"trusted.tidefs.compared_round"
"""Of the root of a migration's state volume: the last round whose two snapshots were equal."""
LACKS_BACKUP_XATTR = b"trusted.tidefs.lacks_backup"
"""Of the root of a volume that has moved out of a cluster with file backups, until it is saved."""
LACKS_MIRROR_XATTR = b"trusted.tidefs.lacks_mirror"
"""Of the root of a volume that was mirrored before a move. It counts while there is no partner."""
LINEAGE_XATTR = b"trusted.tidefs.lineage"
"""Of the root of a volume that has moved here: the volumes from which it descends."""
UNLISTED_XATTRS = frozenset(
    {BACKUP_XATTR, FAILED_BACKUP_XATTR, RESTORE_XATTR, LACKS_BACKUP_XATTR, LACKS_MIRROR_XATTR}
    | {MIRROR_XATTR, MIRROR_ROUND_XATTR, MIRROR_STATE_XATTR, MIRROR_OBSTACLES_XATTR}
    | {MIRROR_NEEDED_XATTR, COMPARED_ROUND_XATTR, LINEAGE_XATTR}
)
"""Stored but not listed, so that copies and snapshot restores ignore them."""
_REFERRAL = "referral@"
SECTOR_BYTES = 512
"""The unit of st_blocks (stat(2))."""


class Kind(IntEnum):
    """The type of an inode. The numbers are in the log and on the wire."""

    FILE = 1
    DIRECTORY = 2
    SYMLINK = 3
    FIFO = 4
    SOCKET = 5
    CHARACTER_DEVICE = 6
    BLOCK_DEVICE = 7


class Attributes(Message):
    """The attributes of one inode, as the metaserver stores them.

    ``change`` counts every change of the inode (the change attribute of NFSv4, RFC 8881, section
    5.8.1.4). ``data_version`` counts only changes of the data of a file, or of the entries of a
    directory.
    """

    inode: int
    kind: Kind
    mode: int  # permission bits only, 0o0000 to 0o7777
    links: int
    uid: int
    gid: int
    device: int  # st_rdev of a device, otherwise 0
    size: int  # bytes; for a directory the number of its entries
    stored_bytes: int  # upper bound for one replica of its chunks, or its inline data
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    change: int
    data_version: int
    has_xattrs: bool = True  # False: it has neither extended attributes nor an access control list
    caching: str = ""  # the consistency mode that was set for this directory, or a referral mark
    content_version: int = 0
    """Of a file: the data version of the last change of its contents. Later data versions only
    invalidate caches. 0: not stated, as for changes before cluster version 4.

    Of a directory: its data version before a recovery raised that, until an entry changes."""


def referral_mark(epoch: int) -> str:
    """The value of ``caching`` in a referral. No consistency mode can have such a name."""
    return f"{_REFERRAL}{epoch}"


def referral_epoch(attributes: Attributes) -> int:
    """A number that changes with the location of a referral; 0 for any other inode."""
    mark = attributes.caching
    return int(mark.removeprefix(_REFERRAL)) if mark.startswith(_REFERRAL) else 0


def occupied_bytes(size: int, stored_bytes: int) -> int:
    """The space that st_blocks shows, in whole sectors. ``stored_bytes`` is an upper bound that
    counts whole chunks."""
    return -(-min(stored_bytes, size) // SECTOR_BYTES) * SECTOR_BYTES


def ctime_after_write(before_ns: int, written_ns: int | None, now_ns: int) -> int:
    """The ctime of a file when a write from ``written_ns`` is committed at ``now_ns``.

    With correct clocks the result is the time of the write, as on a local disk. A write in the
    future or in the distant past counts as made now. The ctime always advances, since an equal
    ctime proves equal data; only a ctime in the distant future is set back.
    """
    if written_ns is None:
        return now_ns
    limit_ns = WRITE_AGE_MAX_MS * 10**6
    if not now_ns - limit_ns <= written_ns <= now_ns:
        written_ns = now_ns
    return written_ns if before_ns > now_ns + limit_ns else max(written_ns, before_ns + 1)


def has_contents_of(now: Attributes, version: int) -> bool:
    """Whether the servers state that a file has the contents of this data version."""
    return (now.content_version or now.data_version) <= version <= now.data_version


def removals(data_version: int, size: int) -> int:
    """A number that is constant while a directory only gains names. It grows by two for a removed
    name, and by one for a replaced one (`metaserver/state/tables/dentries.py`)."""
    return data_version - size


def was_rewritten(before: Attributes, now: Attributes) -> bool:
    """Whether a client has changed the contents of a file, or the entries of a directory, between
    these versions."""
    if now.kind is Kind.DIRECTORY:
        return before.data_version not in (now.data_version, now.content_version)
    return now.data_version != before.data_version and not was_only_invalidated(before, now)


def was_only_invalidated(before: Attributes, now: Attributes) -> bool:
    """Whether a file has a new version although it was not changed.

    When a session ends that held a write lease on a file, the metaservers increment the file's
    versions, so that all clients reread it (`metaserver/state/operations/chunks.py`). Before
    cluster version 4, only the unchanged ctime shows this.
    """
    if now.kind is not Kind.FILE:
        return False
    if now.content_version:
        return before.data_version < now.data_version and has_contents_of(now, before.data_version)
    marks = now.change - before.change
    return (
        marks > 0
        and marks == now.data_version - before.data_version
        and (now.ctime_ns, now.mtime_ns, now.size)
        == (before.ctime_ns, before.mtime_ns, before.size)
    )
