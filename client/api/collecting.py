"""Collects the small files of a copy for ``put_many``."""

from typing import IO

from ...fs.limits import INLINE_MAX_BYTES
from .file_system import FileSystem
from .new_files import is_full
from .paths import AnyPath


def small_contents(file: IO[bytes]) -> bytes | None:
    """All data of a regular file, unless it has more than INLINE_MAX_BYTES. Its size may be stale
    or, as in /proc, meaningless."""
    data = b""
    while len(data) <= INLINE_MAX_BYTES:
        if not (piece := file.read(INLINE_MAX_BYTES + 1)):
            return data
        data += piece
    return None


class CollectedFiles:
    """Files that are read but not yet stored."""

    def __init__(self) -> None:
        self.files: dict[AnyPath, bytes] = {}
        self._permissions: dict[AnyPath, int] = {}
        self._data_bytes = 0

    def add(self, path: str, data: bytes, permissions: int | None = None) -> bool:
        """Add a file, and return whether it is time to ``store``."""
        self.files[path] = data
        if permissions is not None:
            self._permissions[path] = permissions
        self._data_bytes += len(data)
        return is_full(len(self.files), self._data_bytes)

    def store(self, fs: FileSystem) -> None:
        """Store the files. After an OSError, ``files`` has those that follow its ``filename``."""
        try:
            fs.put_many(self.files, permissions=self._permissions)
        except OSError as error:
            paths = [*self.files]
            done = paths.index(error.filename) + 1 if error.filename in self.files else len(paths)
            self.files = {path: self.files[path] for path in paths[done:]}
            raise
        self.files = {}
        self._permissions = {}
        self._data_bytes = 0
