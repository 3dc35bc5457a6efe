"""Opening files by handle, as an NFS server does, after the kernel has evicted their dentries."""

import ctypes
import os
import struct
from pathlib import Path

import pytest
from tidefs.tests.mount.standing import Standing

pytestmark = [pytest.mark.mount, pytest.mark.requires("root")]

AT_FDCWD = -100
HANDLE_BYTES = 128
MS_NOSUID, MS_NODEV, MS_REMOUNT = 2, 4, 32  # mount(2)
LIBC = ctypes.CDLL(None, use_errno=True)


def have_it_forgotten(mount: Path) -> None:
    """Make the kernel evict the unused dentries of this mount.

    See ``reconfigure_super`` in fs/super.c. Dropping the kernel's caches would also affect the
    mounts of all other tests.
    """
    point = os.fsencode(mount.parent)
    done = LIBC.mount(None, point, None, MS_REMOUNT | MS_NOSUID | MS_NODEV, None)
    assert done == 0, os.strerror(ctypes.get_errno())


def handle_of(path: Path) -> ctypes.Array[ctypes.c_char]:
    """name_to_handle_at(2)."""
    handle = ctypes.create_string_buffer(struct.pack("Ii", HANDLE_BYTES, 0), 8 + HANDLE_BYTES)
    done = LIBC.name_to_handle_at(AT_FDCWD, os.fsencode(path), handle, (ctypes.c_int * 1)(), 0)
    assert done == 0, os.strerror(ctypes.get_errno())
    return handle


def open_by_handle(mount: Path, handle: ctypes.Array[ctypes.c_char], flags: int) -> int:
    """open_by_handle_at(2)."""
    directory = os.open(mount, os.O_RDONLY | os.O_DIRECTORY)
    try:
        descriptor: int = LIBC.open_by_handle_at(directory, handle, flags)
        assert descriptor >= 0, os.strerror(ctypes.get_errno())
        return descriptor
    finally:
        os.close(directory)


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs", "uncached"])
def test_handles_stay_valid_after_dentry_eviction(standing: Standing, mode: str) -> None:
    here, there = standing.pair("--mode", mode)
    (there / "folder").mkdir()
    (there / "folder" / "file").write_bytes(b"found")
    (there / "folder" / "link").symlink_to("file")
    for known in (here, here / "folder"):
        os.listdir(known)  # opendir(3) revalidates, even in modes with a time to live
    file, directory = handle_of(here / "folder" / "file"), handle_of(here / "folder")
    link = handle_of(here / "folder" / "link")
    for _ in range(2):
        have_it_forgotten(here)
        descriptor = open_by_handle(here, file, os.O_RDWR)
        assert os.pread(descriptor, 100, 0) == b"found"
        os.close(descriptor)
    have_it_forgotten(here)
    descriptor = open_by_handle(here, link, os.O_PATH | os.O_NOFOLLOW)
    assert os.readlink("", dir_fd=descriptor) == "file"
    os.close(descriptor)
    have_it_forgotten(here)
    descriptor = open_by_handle(here, directory, os.O_RDONLY)
    assert sorted(os.listdir(descriptor)) == ["file", "link"]
    os.close(descriptor)


def test_a_newly_created_file_is_opened_by_handle(standing: Standing) -> None:
    here, _ = standing.pair()
    (here / "new").write_bytes(b"found")
    handle = handle_of(here / "new")
    have_it_forgotten(here)
    descriptor = open_by_handle(here, handle, os.O_RDONLY)
    assert os.read(descriptor, 100) == b"found"
    os.close(descriptor)
