"""Creates a tree with files of various types, and reads its contents and attributes."""

import os
import random

MIB = 1 << 20


def look(directory):
    """Return the contents and the stat(2) attributes, except atime, of a whole tree."""
    found = {}
    for path in [directory, *sorted(directory.rglob("*"))]:
        status = path.lstat()
        content = b""
        if path.is_symlink():
            content = os.fsencode(os.readlink(path))
        elif path.is_file():
            content = path.read_bytes()
        size = 0 if path.is_dir() else status.st_size
        numbers = (status.st_mode, status.st_uid, status.st_gid, status.st_nlink, size)
        found[str(path.relative_to(directory))] = (*numbers, status.st_mtime_ns, content)
    return found


def grow(directory):
    """Create a tree with files of various types."""
    (directory / "sub" / "deep").mkdir(parents=True)
    (directory / "small").write_text("small")
    (directory / "large").write_bytes(random.Random(1).randbytes(3 * MIB))
    os.link(directory / "small", directory / "sub" / "linked")
    (directory / "link").symlink_to("small")
    os.mkfifo(directory / "pipe")
    (directory / "small").chmod(0o640)
    os.setxattr(directory / "small", "user.colour", b"blue")
    os.utime(directory / "sub", ns=(1, 2))
