"""Writes files with untrusted names into a directory.

No file is replaced, no symbolic link is followed, and nothing is written outside the directory.
"""

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from ....fs.replicated_limits import NAME_MAX_BYTES

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class ExportDirectory:
    """An existing directory. Paths are sequences of names; all methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path = os.path.realpath(path)

    def make_directory(self, names: Sequence[bytes]) -> None:
        """Create a directory with its parents."""
        with self._directory(names):
            pass

    @contextmanager
    def new_file(self, names: Sequence[bytes], mode: int = 0o600) -> Iterator[tuple[int, bytes]]:
        """Create a file, and yield its descriptor and path. A number is appended to a name that is
        taken. The file is on stable storage when the block ends."""
        with self._directory(names[:-1]) as (parent, path):
            for name in _candidates(names[-1]):
                with suppress(FileExistsError):
                    file = os.open(name, _NEW_FILE, mode, dir_fd=parent)
                    break
            try:
                yield file, path + name
                os.fsync(file)
                os.fsync(parent)
            finally:
                os.close(file)

    @contextmanager
    def _directory(self, names: Sequence[bytes]) -> Iterator[tuple[int, bytes]]:
        parent, path = os.open(self._path, _DIRECTORY), b""
        try:
            for wanted in names:
                child, name = _enter(parent, wanted)
                os.close(parent)
                parent, path = child, path + name + b"/"
            yield parent, path
        finally:
            os.close(parent)


def _enter(parent: int, wanted: bytes) -> tuple[int, bytes]:
    """Open or create a subdirectory, under another name if a non-directory has the wanted one."""
    for name in _candidates(wanted):
        with suppress(FileExistsError):
            os.mkdir(name, dir_fd=parent)
            os.fsync(parent)
        try:
            return os.open(name, _DIRECTORY, dir_fd=parent), name
        except OSError as error:
            if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                raise
    raise AssertionError("there is always another name")


def _candidates(name: bytes) -> Iterator[bytes]:
    """Yield a sanitised form of the name, then numbered variants of it."""
    name = name.replace(b"/", b"_").replace(b"\0", b"_")
    if name in (b"", b".", b".."):
        name = b"_" + name
    yield name[:NAME_MAX_BYTES]
    for number in count(2):
        suffix = b" (%d)" % number
        yield name[: NAME_MAX_BYTES - len(suffix)] + suffix
