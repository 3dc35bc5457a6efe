"""Removes a directory tree that a program has left."""

import os
import shutil
import stat
from pathlib import Path


def remove_tree(top: Path) -> None:
    """Remove ``top`` with its contents, whatever their permissions."""
    try:
        shutil.rmtree(top)
    except PermissionError:  # a program has left a directory without write permission
        top.chmod(stat.S_IRWXU)
        for directory, names, _ in os.walk(top):
            for path in (Path(directory, name) for name in names):
                if not path.is_symlink():
                    path.chmod(stat.S_IRWXU)
        shutil.rmtree(top)
