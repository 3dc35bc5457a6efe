"""Ranges of files: fallocate, lseek for data and holes, copy_file_range."""

import os

from ...fs.errors import Code, TideError
from ...fs.limits import FILE_MAX_BYTES
from ..servers.maybe_awaitable import MaybeAwaitable
from .file_contents import FileContents
from .open_files import OpenFiles

# linux/falloc.h
KEEP_SIZE = 0x01
PUNCH_HOLE = 0x02
ZERO_RANGE = 0x10


class Ranges:
    """Validates the arguments of range operations, and passes them to the mode's implementation."""

    def __init__(self, open_files: OpenFiles, contents: FileContents) -> None:
        self._open_files = open_files
        self._contents = contents

    # --- fallocate

    def fallocate(self, handle: int, mode: int, offset: int, length: int) -> MaybeAwaitable[None]:
        """fallocate(2). Raises NOT_SUPPORTED for COLLAPSE_RANGE, INSERT_RANGE and UNSHARE_RANGE."""
        opened = self._open_files.usable(handle)
        end = offset + length
        if offset < 0 or length < 1:
            raise TideError(Code.INVALID, f"a range of {length} bytes at {offset}")
        if end > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"a range that ends at {end}")
        size = 0 if mode & KEEP_SIZE else end
        kind = mode & ~KEEP_SIZE
        if kind == 0:
            return self._contents.allocate(opened, length, size)
        if kind == ZERO_RANGE or (kind == PUNCH_HOLE and not size):
            return self._contents.zero(opened, offset, end, size)
        raise TideError(Code.NOT_SUPPORTED, f"fallocate with mode {mode:#x}")

    # --- lseek

    def lseek(self, handle: int, offset: int, whence: int) -> MaybeAwaitable[int]:
        """SEEK_DATA and SEEK_HOLE of lseek(2). May raise NO_SUCH_POSITION."""
        opened = self._open_files.usable(handle)
        if whence not in (os.SEEK_DATA, os.SEEK_HOLE):
            raise TideError(Code.INVALID, f"lseek with whence {whence}")
        if offset < 0:
            raise TideError(Code.NO_SUCH_POSITION, f"inode {opened.file.inode}, at {offset}")
        return self._contents.seek(opened, offset, whence)

    # --- copy_file_range

    def copy_file_range(
        self, source: int, source_offset: int, target: int, target_offset: int, length: int
    ) -> MaybeAwaitable[int]:
        """copy_file_range(2) by cloning chunks. After NOT_SUPPORTED the kernel copies the data."""
        opened = self._open_files.usable(source), self._open_files.usable(target)
        if min(source_offset, target_offset, length) < 0:
            raise TideError(Code.INVALID, f"copying {length} bytes at {source_offset}")
        if target_offset + length > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"copying to {target_offset + length}")
        if opened[0].file is opened[1].file and abs(source_offset - target_offset) < length:
            raise TideError(Code.INVALID, "copying a range onto itself")
        return self._contents.copy(*opened, source_offset, target_offset, length)
