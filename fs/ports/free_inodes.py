"""Reads the number of free inodes from the result of statvfs(3)."""

import os


def free_inodes_of(found: os.statvfs_result) -> int | None:
    """The inodes that this user can still create; None if the file system states no limit.

    statfs(2) sets undefined fields to 0, as btrfs does. CephFS counts its inodes, but reports -1
    as free, which is 2**64 - 1 in the unsigned field.
    """
    is_known = found.f_files > 0 and 0 <= found.f_favail < 1 << 63
    return found.f_favail if is_known else None
