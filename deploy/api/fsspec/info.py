"""The attributes of files and the listings of directories, in the form that fsspec defines."""

import errno
from contextlib import suppress
from typing import Any

from ..files.file_system import FileSystem
from ..files.results import Stat

MISSING = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def stat_or_none(fs: FileSystem, path: str) -> Stat | None:
    """None only for a missing file. fsspec's own predicates answer False also in an outage."""
    try:
        return fs.stat(path)
    except OSError as error:
        if error.errno not in MISSING:
            raise
        return None


def info_of(fs: FileSystem, path: str) -> dict[str, Any]:
    """The attributes of a path. A symbolic link shows its target."""
    return _described(fs, path, fs.lstat(path), is_listed=False)


def listing_of(fs: FileSystem, path: str, *, detail: bool) -> list[Any]:
    """The entries of a directory, or else the file itself. A symbolic link is never listed as a
    directory, so that no walk loops."""
    try:
        entries = sorted(fs.scandir(path), key=lambda entry: entry.name)
    except NotADirectoryError:
        own = info_of(fs, path)
        return [own if detail else path]
    if not detail:
        return [entry.path for entry in entries]
    found = []
    for entry in entries:
        with suppress(FileNotFoundError):  # a symbolic link that was just removed
            found.append(_described(fs, entry.path, entry.stat(), is_listed=True))
    return found


def _described(fs: FileSystem, path: str, own: Stat, *, is_listed: bool) -> dict[str, Any]:
    found, link = own, {}
    if own.is_symlink():
        link["destination"] = fs.readlink(path)
        with suppress(PermissionError):
            target = stat_or_none(fs, path)
            if target is not None and not (is_listed and target.is_dir()):
                found = target
    return {
        "name": path,
        "type": "directory" if found.is_dir() else "file" if found.is_file() else "other",
        "size": found.st_size if found.is_file() else 0,
        "mtime": found.st_mtime,
        "created": found.st_ctime,
        "mode": found.st_mode,
        "uid": found.st_uid,
        "gid": found.st_gid,
        "ino": found.st_ino,
        "nlink": found.st_nlink,
        "version": found.version,
        "islink": own.is_symlink(),
        **link,
    }
