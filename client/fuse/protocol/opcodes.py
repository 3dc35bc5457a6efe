"""Numbers and flags of the FUSE protocol, as <linux/fuse.h> names them."""

from enum import IntEnum, IntFlag


class Opcode(IntEnum):
    """enum fuse_opcode: the kinds of requests."""

    LOOKUP = 1
    FORGET = 2
    GETATTR = 3
    SETATTR = 4
    READLINK = 5
    SYMLINK = 6
    MKNOD = 8
    MKDIR = 9
    UNLINK = 10
    RMDIR = 11
    RENAME = 12
    LINK = 13
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    SETXATTR = 21
    GETXATTR = 22
    LISTXATTR = 23
    REMOVEXATTR = 24
    FLUSH = 25
    INIT = 26
    OPENDIR = 27
    READDIR = 28
    RELEASEDIR = 29
    FSYNCDIR = 30
    GETLK = 31
    SETLK = 32
    SETLKW = 33
    ACCESS = 34
    CREATE = 35
    INTERRUPT = 36
    BMAP = 37
    DESTROY = 38
    IOCTL = 39
    POLL = 40
    NOTIFY_REPLY = 41
    BATCH_FORGET = 42
    FALLOCATE = 43
    READDIRPLUS = 44
    RENAME2 = 45
    LSEEK = 46
    COPY_FILE_RANGE = 47
    SETUPMAPPING = 48
    REMOVEMAPPING = 49
    SYNCFS = 50
    TMPFILE = 51
    STATX = 52
    COPY_FILE_RANGE_64 = 53


NAMES = {int(opcode): opcode.name.lower() for opcode in Opcode}


class Notification(IntEnum):
    """enum fuse_notify_code: the kinds of notifications."""

    INVAL_INODE = 2
    INVAL_ENTRY = 3
    STORE = 4
    PRUNE = 9


class InitFlag(IntFlag):
    """INIT request and reply: fuse_init_in.flags, with flags2 from bit 32 on."""

    ASYNC_READ = 1 << 0
    POSIX_LOCKS = 1 << 1
    ATOMIC_O_TRUNC = 1 << 3
    EXPORT_SUPPORT = 1 << 4
    BIG_WRITES = 1 << 5
    DONT_MASK = 1 << 6
    FLOCK_LOCKS = 1 << 10
    AUTO_INVAL_DATA = 1 << 12
    DO_READDIRPLUS = 1 << 13
    READDIRPLUS_AUTO = 1 << 14
    ASYNC_DIO = 1 << 15
    WRITEBACK_CACHE = 1 << 16
    PARALLEL_DIROPS = 1 << 18
    POSIX_ACL = 1 << 20
    MAX_PAGES = 1 << 22
    CACHE_SYMLINKS = 1 << 23
    EXPLICIT_INVAL_DATA = 1 << 25
    HANDLE_KILLPRIV_V2 = 1 << 28
    SETXATTR_EXT = 1 << 29
    INIT_EXT = 1 << 30
    HAS_EXPIRE_ONLY = 1 << 35
    DIRECT_IO_ALLOW_MMAP = 1 << 36
    PASSTHROUGH = 1 << 37


class SetAttrValid(IntFlag):
    """fuse_setattr_in.valid: FATTR_*."""

    MODE = 1 << 0
    UID = 1 << 1
    GID = 1 << 2
    SIZE = 1 << 3
    ATIME = 1 << 4
    MTIME = 1 << 5
    FH = 1 << 6
    ATIME_NOW = 1 << 7
    MTIME_NOW = 1 << 8
    LOCKOWNER = 1 << 9
    CTIME = 1 << 10
    KILL_SUIDGID = 1 << 11


class OpenReplyFlag(IntFlag):
    """fuse_open_out.open_flags: FOPEN_*.

    NOFLUSH is not for the files of applications: any close(2) of a file ends the fcntl locks of the
    process, also of a read-only handle, and only a FLUSH reports it.
    """

    DIRECT_IO = 1 << 0
    KEEP_CACHE = 1 << 1
    CACHE_DIR = 1 << 3
    NOFLUSH = 1 << 5
    PARALLEL_DIRECT_WRITES = 1 << 6
    PASSTHROUGH = 1 << 7


# Individual request flags, each with the field that contains it.
GETATTR_FH = 1 << 0  # fuse_getattr_in.getattr_flags
LK_FLOCK = 1 << 0  # fuse_lk_in.lk_flags
READ_LOCKOWNER = 1 << 1  # fuse_read_in.read_flags: bypasses the page cache, so it names the reader
WRITE_CACHE = 1 << 0  # fuse_write_in.write_flags: pages of a mapping, through any open file
# fuse_write_in.write_flags: bypasses the page cache, so it names the writer
WRITE_LOCKOWNER = 1 << 1
WRITE_KILL_SUIDGID = 1 << 2  # fuse_write_in.write_flags
OPEN_KILL_SUIDGID = 1 << 0  # fuse_open_in.open_flags, fuse_create_in.open_flags
RELEASE_FLOCK_UNLOCK = 1 << 1  # fuse_release_in.release_flags
FSYNC_FDATASYNC = 1 << 0  # fuse_fsync_in.fsync_flags
SETXATTR_ACL_KILL_SGID = 1 << 0  # fuse_setxattr_in.setxattr_flags
EXPIRE_ONLY = 1 << 0  # fuse_notify_inval_entry_out.flags

# fuse_file_lock.type: fcntl(2)'s own numbers.
F_RDLCK = 0
F_WRLCK = 1
F_UNLCK = 2
OFFSET_MAX = (1 << 63) - 1  # fuse_file_lock.end of an unbounded lock

ROOT_NODE = 1
"""The kernel's number of the inode at the mount point (FUSE_ROOT_ID)."""
