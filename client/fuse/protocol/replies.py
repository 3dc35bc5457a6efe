"""Encodes the replies to FUSE requests.

Each function returns a whole message, including its header, since the kernel requires a single
write. Only a reply with a payload consists of two buffers, so that the payload is not copied.
"""

from ....fs.attributes import SECTOR_BYTES, Attributes
from ....fs.codec import Buffer
from ....fs.limits import CACHE_BLOCK_BYTES, NAME_MAX_BYTES
from ....fs.messages.meta import Space
from ...vfs.interface import Known, LockRange, OpenedDirectory, OpenedFile
from ..st_ino import LIVE_END, Numbering, st_ino_of
from ..translation import FORMAT_BITS, STATFS_UNIT_BYTES, statfs_figures
from . import structures as s
from .opcodes import F_RDLCK, F_UNLCK, F_WRLCK, OFFSET_MAX, OpenReplyFlag

NS_PER_S = 1_000_000_000
NS_PER_MS = 1_000_000
MS_PER_S = 1_000
UINT32 = 0xFFFF_FFFF
NO_HANDLE = (1 << 64) - 1
"""The handle of an open file that the vfs does not know."""

OUT_BYTES = s.OUT_HEADER.size
ENTRY_BYTES = s.ENTRY_REPLY.size
ATTR_BYTES = s.ATTR_REPLY.size
OPEN_BYTES = s.OPEN_REPLY.size
CREATE_BYTES = s.CREATE_REPLY.size

_KEEP_CACHE = int(OpenReplyFlag.KEEP_CACHE)
_CACHE_DIR = int(OpenReplyFlag.CACHE_DIR)
_PASSTHROUGH = int(OpenReplyFlag.PASSTHROUGH)
_DIRECT_IO = int(OpenReplyFlag.DIRECT_IO | OpenReplyFlag.PARALLEL_DIRECT_WRITES)

_out_header = s.OUT_HEADER.pack
_entry = s.ENTRY_REPLY.pack
_attr = s.ATTR_REPLY.pack


def done(unique: int, _: None = None) -> bytes:
    """Success, without a result."""
    return _out_header(OUT_BYTES, 0, unique)


def failed(unique: int, number: int) -> bytes:
    """Failure, with an errno."""
    return _out_header(OUT_BYTES, -number, unique)


def with_payload(unique: int, payload: Buffer) -> list[Buffer]:
    """READ, READLINK, GETXATTR, LISTXATTR, READDIR: the raw payload."""
    return [_out_header(OUT_BYTES + len(payload), 0, unique), payload]


def attr_fields(attributes: Attributes, numbering: Numbering = st_ino_of) -> tuple[int, ...]:
    """struct fuse_attr."""
    inode = attributes.inode
    size = attributes.size
    stored = attributes.stored_bytes
    atime = attributes.atime_ns
    mtime = attributes.mtime_ns
    ctime = attributes.ctime_ns
    return (
        inode if inode < LIVE_END and numbering is st_ino_of else numbering(inode),
        size,
        -(-(stored if stored < size else size) // SECTOR_BYTES),  # blocks_of, inlined
        atime // NS_PER_S,
        mtime // NS_PER_S,
        ctime // NS_PER_S,
        atime % NS_PER_S,
        mtime % NS_PER_S,
        ctime % NS_PER_S,
        FORMAT_BITS[attributes.kind] | attributes.mode,
        attributes.links,
        attributes.uid,
        attributes.gid,
        attributes.device & UINT32,
        CACHE_BLOCK_BYTES,
        0,
    )


def entry_fields(known: Known, numbering: Numbering = st_ino_of) -> tuple[int, ...]:
    """struct fuse_entry_out. Inode numbers are never used twice: the generation is 0."""
    attributes = known.attributes
    node = known.node
    attributes_ms = known.attributes_ttl_ms
    entry_ms = known.entry_ttl_ms
    inode = attributes.inode
    size = attributes.size
    stored = attributes.stored_bytes
    atime = attributes.atime_ns
    mtime = attributes.mtime_ns
    ctime = attributes.ctime_ns
    return (
        node or inode,
        0,
        entry_ms // MS_PER_S,
        attributes_ms // MS_PER_S,
        entry_ms % MS_PER_S * NS_PER_MS,
        attributes_ms % MS_PER_S * NS_PER_MS,
        # attr_fields, inlined: that makes a listing of thousands of entries a tenth faster.
        inode if inode < LIVE_END and numbering is st_ino_of else numbering(inode),
        size,
        -(-(stored if stored < size else size) // SECTOR_BYTES),
        atime // NS_PER_S,
        mtime // NS_PER_S,
        ctime // NS_PER_S,
        atime % NS_PER_S,
        mtime % NS_PER_S,
        ctime % NS_PER_S,
        FORMAT_BITS[attributes.kind] | attributes.mode,
        attributes.links,
        attributes.uid,
        attributes.gid,
        attributes.device & UINT32,
        CACHE_BLOCK_BYTES,
        0,
    )


def entry(unique: int, known: Known, numbering: Numbering = st_ino_of) -> bytes:
    """LOOKUP, MKNOD, MKDIR, SYMLINK, LINK: struct fuse_entry_out."""
    return _entry(ENTRY_BYTES, 0, unique, *entry_fields(known, numbering))


def attr(unique: int, known: Known, numbering: Numbering = st_ino_of) -> bytes:
    """GETATTR, SETATTR: struct fuse_attr_out."""
    attributes = known.attributes
    ttl_ms = known.attributes_ttl_ms
    return _attr(
        ATTR_BYTES,
        0,
        unique,
        ttl_ms // MS_PER_S,
        ttl_ms % MS_PER_S * NS_PER_MS,
        *attr_fields(attributes, numbering),
    )


def opened(unique: int, answer: OpenedFile) -> bytes:
    """OPEN: struct fuse_open_out."""
    flags = _open_flags(answer) | (_PASSTHROUGH if answer.backing_id else 0)
    return s.OPEN_REPLY.pack(OPEN_BYTES, 0, unique, answer.handle, flags, answer.backing_id)


def opened_without_handle(unique: int, _: None) -> bytes:
    """OPEN of a file that will only be closed, with NO_HANDLE. The flags leave the inode's pages,
    write-back errors and I/O mode (fs/fuse/iomode.c) alone."""
    flags = _KEEP_CACHE | _DIRECT_IO | OpenReplyFlag.NOFLUSH
    return s.OPEN_REPLY.pack(OPEN_BYTES, 0, unique, NO_HANDLE, flags, 0)


def directory_opened(unique: int, answer: OpenedDirectory) -> bytes:
    """OPENDIR: struct fuse_open_out."""
    keep = _KEEP_CACHE if answer.keep_listing else 0
    cache = _CACHE_DIR if answer.cache_listing else 0
    return s.OPEN_REPLY.pack(OPEN_BYTES, 0, unique, answer.handle, keep | cache, 0)


def created(
    unique: int, answer: tuple[Known, OpenedFile], numbering: Numbering = st_ino_of
) -> bytes:
    """CREATE, TMPFILE: struct fuse_entry_out and struct fuse_open_out."""
    known, file = answer
    return s.CREATE_REPLY.pack(
        CREATE_BYTES, 0, unique, *entry_fields(known, numbering), file.handle, _open_flags(file)
    )


def _open_flags(answer: OpenedFile) -> int:
    return (_KEEP_CACHE if answer.keep_cache else 0) | (_DIRECT_IO if answer.direct_io else 0)


def written(unique: int, length: int) -> bytes:
    """WRITE, COPY_FILE_RANGE: struct fuse_write_out."""
    return s.WRITE_REPLY.pack(s.WRITE_REPLY.size, 0, unique, length)


def size_of(unique: int, length: int) -> bytes:
    """GETXATTR and LISTXATTR that ask for the size: struct fuse_getxattr_out."""
    return s.SIZE_REPLY.pack(s.SIZE_REPLY.size, 0, unique, length)


def offset(unique: int, value: int) -> bytes:
    """LSEEK, COPY_FILE_RANGE_64: struct fuse_lseek_out, struct fuse_copy_file_range_out."""
    return s.OFFSET_REPLY.pack(s.OFFSET_REPLY.size, 0, unique, value)


def lock(unique: int, found: LockRange | None) -> bytes:
    """GETLK: struct fuse_lk_out. The kernel's ``end`` is inclusive; a LockRange's is exclusive."""
    if found is None:
        fields = (0, 0, F_UNLCK, 0)
    else:
        kind = F_WRLCK if found.exclusive else F_RDLCK
        fields = (found.start, min(found.end - 1, OFFSET_MAX), kind, found.pid & UINT32)
    return s.LK_REPLY.pack(s.LK_REPLY.size, 0, unique, *fields)


def statfs(unique: int, space: Space) -> bytes:
    """STATFS: struct fuse_kstatfs."""
    figures = statfs_figures(space)
    return s.STATFS_REPLY.pack(
        s.STATFS_REPLY.size,
        0,
        unique,
        figures.blocks,
        figures.free_blocks,
        figures.free_blocks,
        figures.inodes,
        figures.free_inodes,
        STATFS_UNIT_BYTES,
        NAME_MAX_BYTES,
        STATFS_UNIT_BYTES,
    )
