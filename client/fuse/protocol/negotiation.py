"""INIT: the first request on a connection, which negotiates version and features."""

from mmap import PAGESIZE
from typing import NamedTuple

from ....fs.limits import KIB, MIB
from . import structures as s
from .opcodes import InitFlag

MAJOR = 7
MINOR = 45
"""The version that this package implements. Newer kernels support it as well."""
MINOR_MIN = 33
"""The first version with all of NEEDED. Linux 5.15, the oldest supported kernel, has 7.34."""
MINOR_PRUNE = 45
"""FUSE_NOTIFY_PRUNE has no flag in INIT, only this version (include/uapi/linux/fuse.h)."""

WRITE_MAX_BYTES = 1 * MIB
MESSAGE_MAX_BYTES = WRITE_MAX_BYTES + 4 * KIB
"""The kernel refuses to write into a buffer that could not hold its largest request."""

BACKGROUND_MAX = 64
"""The limit on background requests such as read-ahead, each of which may wait for the network."""
CONGESTED_FROM = 48

NEEDED = (
    InitFlag.BIG_WRITES
    | InitFlag.DONT_MASK
    | InitFlag.PARALLEL_DIROPS
    | InitFlag.POSIX_ACL
    | InitFlag.MAX_PAGES
    | InitFlag.HANDLE_KILLPRIV_V2
    | InitFlag.SETXATTR_EXT
)
"""Without these the replies of the vfs would have another meaning."""

WANTED = (
    NEEDED
    | InitFlag.ASYNC_READ
    | InitFlag.POSIX_LOCKS
    | InitFlag.FLOCK_LOCKS
    | InitFlag.ATOMIC_O_TRUNC
    | InitFlag.EXPORT_SUPPORT
    | InitFlag.AUTO_INVAL_DATA
    | InitFlag.DO_READDIRPLUS
    | InitFlag.ASYNC_DIO
    | InitFlag.CACHE_SYMLINKS
    | InitFlag.INIT_EXT
    | InitFlag.HAS_EXPIRE_ONLY
    | InitFlag.DIRECT_IO_ALLOW_MMAP
)
"""WRITEBACK_CACHE is omitted: it makes the kernel the authority on file size, but other clients
change files too. READDIRPLUS_AUTO is omitted: most programs that list a directory want the
attributes, which cost nothing extra."""


class NegotiationError(Exception):
    """The kernel lacks a feature that the driver needs. The message gives cause and remedy."""


class Negotiated(NamedTuple):
    """The result of the negotiation. ``minor`` is the kernel's protocol version, for messages."""

    minor: int
    flags: InitFlag
    max_readahead_bytes: int


def negotiate(
    major: int,
    minor: int,
    max_readahead_bytes: int,
    flags: int,
    flags2: int,
    *,
    passthrough: bool = False,
) -> Negotiated:
    """Negotiate from the fields of fuse_init_in. ``passthrough`` offers FUSE passthrough. Raises
    NegotiationError."""
    if major != MAJOR or minor < MINOR_MIN:
        raise NegotiationError(
            _too_old(f"it speaks FUSE {major}.{minor}, and 7.{MINOR_MIN} is needed")
        )
    offered = flags | flags2 << 32 if flags & InitFlag.INIT_EXT else flags
    missing = NEEDED & ~offered
    if missing:
        names = ", ".join(flag.name or "" for flag in InitFlag if flag & missing)
        raise NegotiationError(_too_old(f"its FUSE lacks {names}"))
    wanted = WANTED | InitFlag.PASSTHROUGH if passthrough else WANTED
    return Negotiated(minor, wanted & InitFlag(offered & _KNOWN), max_readahead_bytes)


_KNOWN = int(InitFlag(~0)) & ((1 << 63) - 1)


def _too_old(reason: str) -> str:
    return (
        f"this kernel is too old ({reason}): upgrade to Linux 5.15 or later. Until then,"
        " -o driver=pyfuse3 may work, but its file locks are local to the mount"
    )


def init_reply(unique: int, negotiated: Negotiated, page_bytes: int = PAGESIZE) -> bytes:
    """Encode struct fuse_init_out. Only max_pages limits a READ. It counts kernel pages, which are
    16 or 64 KiB on some systems (fs/fuse/file.c, fuse_direct_io)."""
    flags = int(negotiated.flags)
    return s.INIT_REPLY.pack(
        s.INIT_REPLY.size,
        0,
        unique,
        MAJOR,
        min(MINOR, negotiated.minor),
        negotiated.max_readahead_bytes,
        flags & 0xFFFF_FFFF,
        BACKGROUND_MAX,
        CONGESTED_FROM,
        WRITE_MAX_BYTES,
        1,  # time_gran: nanoseconds
        WRITE_MAX_BYTES // page_bytes,
        0,
        flags >> 32,
        1 if InitFlag.PASSTHROUGH in negotiated.flags else 0,  # max_stack_depth
    )
