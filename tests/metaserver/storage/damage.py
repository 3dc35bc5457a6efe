"""The three kinds of damage, on a real directory."""

import os
import shutil
import stat
from pathlib import Path

KINDS = ("missing", "unreadable", "zeroed")


def paths_in(directory: Path) -> list[str]:
    """All files and directories below ``directory``, relative to it."""
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*"))


def damage(path: Path, kind: str) -> None:
    """``unreadable`` puts a socket in its place, which not even root can open or list. A ``zeroed``
    directory has lost its entries."""
    is_directory = path.is_dir()
    if kind == "zeroed" and not is_directory:
        with path.open("r+b") as file:
            size = file.seek(0, os.SEEK_END)
            file.truncate(0)
            file.truncate(size)
        return
    if is_directory:
        shutil.rmtree(path)
    else:
        path.unlink()
    if kind == "unreadable":
        os.mknod(path, stat.S_IFSOCK | 0o600)
    elif kind == "zeroed":
        path.mkdir(mode=0o700)
