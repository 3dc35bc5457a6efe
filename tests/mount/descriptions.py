"""Describes a tree as the samples of earlier releases record it."""

import hashlib
import os
import stat
from pathlib import Path


def shown(root):
    """Return the description of every path below ``root``."""
    found = {}
    for directory, directories, files in os.walk(root):
        for name in [*directories, *files]:
            path = Path(directory, name)
            found[str(path.relative_to(root))] = described(path)
    return found


def without_times_of_names(descriptions):
    """Only the mtimes of regular files survive a reintegration."""
    return {
        path: facts if stat.S_ISREG(facts["mode"]) else facts | {"mtime_ns": 0}
        for path, facts in descriptions.items()
    }


def retained_files(root):
    """The paths of the regular files in the trash, and in the snapshots of ``a``."""
    retained = [*root.glob(".trash/**/*"), *root.glob("a/.snapshots/**/*")]
    return [str(path.relative_to(root)) for path in retained if stat.S_ISREG(path.lstat().st_mode)]


def described(path):
    """Describe a path in the format of ``expected.json``, which counts links only for files."""
    status = path.lstat()
    facts = {
        "mode": status.st_mode,
        "uid": status.st_uid,
        "gid": status.st_gid,
        "links": status.st_nlink if stat.S_ISREG(status.st_mode) else 0,
        "mtime_ns": status.st_mtime_ns,
    }
    if stat.S_ISLNK(status.st_mode):
        return facts | {"target": os.readlink(path)}
    facts["xattrs"] = {name: os.getxattr(path, name).hex() for name in os.listxattr(path)}
    if stat.S_ISREG(status.st_mode):
        facts |= {
            "size": status.st_size,
            "sha256": hashlib.sha256(path.read_bytes()).hexdigest(),
        }
    return facts
