"""System calls of the workloads that the ``os`` module does not offer in a usable form.

A mapping is only ever passed to system calls as their buffer. A page that cannot be loaded then
gives EFAULT instead of SIGBUS, and a page fault that waits for the servers does not hold the GIL.
The buffer is copied from or to a local file, because a call on the mapped file could deadlock.
"""

import ctypes
import errno
import mmap
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .....fs import local_paths


def remove_tree(top: Path) -> None:
    """Remove ``top`` with its contents, whatever their permissions."""
    try:
        shutil.rmtree(top)
    except PermissionError:  # a program has left a directory without write permission
        top.chmod(stat.S_IRWXU)
        for directory, names, _ in os.walk(top):
            for path in (Path(directory, name) for name in names):
                if not local_paths.is_symlink(path):
                    path.chmod(stat.S_IRWXU)
        shutil.rmtree(top)


PUNCH_HOLE = 0x1 | 0x2
"""FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE, in include/uapi/linux/falloc.h"""
_MS_SYNC = 4
"""include/uapi/asm-generic/mman-common.h"""

_libc = ctypes.CDLL(None, use_errno=True)
_mmap = _libc.mmap64 if hasattr(_libc, "mmap64") else _libc.mmap
_mmap.restype = ctypes.c_ssize_t
_mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_int64)


@contextmanager
def opened(path: Path, flags: int) -> Iterator[int]:
    """A descriptor for the duration of the block."""
    descriptor = os.open(path, flags, 0o644)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync_directory(path: Path) -> None:
    """Make the mount's changes of names and attributes durable."""
    with opened(path, os.O_RDONLY) as descriptor:
        os.fsync(descriptor)


def write_all(descriptor: int, data: bytes, offset: int | None) -> None:
    """Write at ``offset``, or at the file position. A short write is continued."""
    done = 0
    while done < len(data):
        if offset is None:
            done += os.write(descriptor, data[done:])
        else:
            done += os.pwrite(descriptor, data[done:], offset + done)


def read_all(descriptor: int, length: int, offset: int) -> bytes:
    """Read up to the end of the file. A short read is continued."""
    found = b""
    while piece := os.pread(descriptor, length - len(found), offset + len(found)):
        found += piece
        if len(found) == length:
            break
    return found


def read_mapped(descriptor: int, length: int, offset: int, scratch: str) -> bytes:
    """Read through a shared mapping. ``scratch``: a local directory."""
    with (
        tempfile.TemporaryFile(dir=scratch, buffering=0) as local,
        _mapped(descriptor, length, offset, mmap.PROT_READ) as memory,
    ):
        if os.pwrite(local.fileno(), memory, 0) < length:
            raise _page_error()
        return os.pread(local.fileno(), length, 0)


def write_mapped(descriptor: int, data: bytes, offset: int, scratch: str) -> None:
    """Write through a shared mapping, and call msync(2). ``scratch``: a local directory."""
    with (
        tempfile.TemporaryFile(dir=scratch, buffering=0) as local,
        _mapped(descriptor, len(data), offset, mmap.PROT_READ | mmap.PROT_WRITE) as memory,
    ):
        write_all(local.fileno(), data, 0)
        if os.preadv(local.fileno(), [memory], 0) < len(data):
            raise _page_error()


@contextmanager
def _mapped(descriptor: int, length: int, offset: int, protection: int) -> Iterator[memoryview]:
    margin = offset % mmap.PAGESIZE
    size = margin + length
    address = _checked(_mmap(None, size, protection, mmap.MAP_SHARED, descriptor, offset - margin))
    extent = ctypes.c_void_p(address), ctypes.c_size_t(size)
    try:
        yield memoryview((ctypes.c_char * length).from_address(address + margin))
        if protection & mmap.PROT_WRITE:
            _checked(_libc.msync(*extent, _MS_SYNC))
    except OSError as error:
        if error.errno == errno.EFAULT:
            raise _page_error() from None
        raise
    finally:
        _libc.munmap(*extent)


def _checked(result: int) -> int:
    if result == -1:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def _page_error() -> OSError:
    """The kernel does not report why a page could not be loaded."""
    return OSError(errno.EIO, os.strerror(errno.EIO))
