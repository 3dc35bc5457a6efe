"""Describes data, inodes and trees as text that is equal on all correct file systems."""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

NS_PER_S = 10**9
SET_TIME_MAX_S = 10**9
"""Programs set only times before 2001, which no clock shows."""


class Times(NamedTuple):
    """The timestamps of an inode. Only their relations can be compared."""

    inode: int
    mtime_ns: int
    ctime_ns: int


def describe_error(error: OSError) -> str:
    """The name of the errno."""
    return errno.errorcode.get(error.errno or 0, str(error))


def describe_data(data: bytes) -> str:
    """The runs of equal bytes, as in ``A*3 \\x00*4096``."""
    runs = []
    while data:
        rest = data.lstrip(data[:1])
        runs.append(f"{repr(data[:1])[2:-1]}*{len(data) - len(rest)}")
        data = rest
    return " ".join(runs) or "no data"


def describe_inode(found: os.stat_result) -> str:
    """The attributes, except for ``Omission.SPACE``, ``Omission.ATIME`` and times of a clock."""
    words = [stat.filemode(found.st_mode), f"{found.st_uid}:{found.st_gid}"]
    if not stat.S_ISDIR(found.st_mode):
        words += [f"links={found.st_nlink}", f"size={found.st_size}"]
    if found.st_mtime_ns < SET_TIME_MAX_S * NS_PER_S:
        words.append(f"mtime={found.st_mtime}")
    return " ".join(words)


def describe_times(now: Times, earlier: Times | None) -> str:
    """How the timestamps relate to each other, and to the last ones seen of the same inode."""
    relations = [f"mtime {_relation(now.mtime_ns, now.ctime_ns)} ctime"]
    if earlier is not None:
        relations.append(f"mtime {_relation(now.mtime_ns, earlier.mtime_ns)} last mtime")
        relations.append(f"ctime {_relation(now.ctime_ns, earlier.ctime_ns)} last ctime")
        relations += ["another inode number"] * (now.inode != earlier.inode)
    return ", ".join(relations)


def _relation(first: int, second: int) -> str:
    return "=" if first == second else "<" if first < second else ">"


def describe_xattrs(path: Path) -> str:
    """The extended attributes of users."""
    names = sorted(name for name in os.listxattr(path) if name.startswith("user."))
    return " ".join(f"{name}=[{describe_data(os.getxattr(path, name))}]" for name in names)


def describe_tree(top: Path) -> str:
    """One line for each entry."""
    return "\n".join(_entries(top, top, {}))


def _entries(top: Path, directory: Path, first_names: dict[int, Path]) -> Iterator[str]:
    for path in sorted(directory.iterdir()):
        name = path.relative_to(top)
        try:
            found = path.lstat()
            first = first_names.setdefault(found.st_ino, name)
            words = [describe_inode(found), f"inode of {first}" * (first != name)]
            if stat.S_ISLNK(found.st_mode):
                words.append(f"-> {os.readlink(path)}")
            else:
                words.append(_or_error(partial(describe_xattrs, path)))
            if stat.S_ISREG(found.st_mode):
                words.append(_or_error(partial(_contents, path)))
            yield " ".join([f"{name}:", *filter(None, words)])
            if stat.S_ISDIR(found.st_mode):
                yield from _entries(top, path, first_names)
        except OSError as error:
            yield f"{name}: {describe_error(error)}"


def _contents(path: Path) -> str:
    return f"[{describe_data(path.read_bytes())}]"


def _or_error(describe: Callable[[], str]) -> str:
    try:
        return describe()
    except OSError as error:
        return describe_error(error)
