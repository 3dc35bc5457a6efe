"""The two kinds of place that ``tidefs cp`` reads and writes: this machine, and a cluster."""

import errno
import os
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO, NamedTuple, TypeAlias

from ...client.api.file_system import FileSystem
from ...client.api.results import Stat
from ...fs.ports.randomness import RealRandomness
from ..admin.paths import shown
from ..console import on_one_line

Status: TypeAlias = Stat | os.stat_result
STANDARD_INPUT = "-"


class LocalStore:
    """The files of this machine, with the methods of ``FileSystem`` that a copy needs."""

    cluster_id = None
    stat = staticmethod(os.stat)
    lstat = staticmethod(os.lstat)
    listdir = staticmethod(os.listdir)
    mkdir = staticmethod(os.mkdir)
    chmod = staticmethod(os.chmod)
    readlink = staticmethod(os.readlink)
    symlink = staticmethod(os.symlink)
    replace = staticmethod(os.replace)
    remove = staticmethod(os.remove)

    @staticmethod
    def open(path: str, mode: str, buffering: int) -> BinaryIO:
        """Open a file for reading."""
        if path == STANDARD_INPUT:
            return open(sys.stdin.fileno(), "rb", buffering, closefd=False)
        return open(path, "rb", buffering)

    def put(self, path: str, data: Iterable[bytes], *, permissions: int | None) -> None:
        """Create or replace a file atomically and durably, as ``FileSystem.put`` does. A device or
        pipe, such as /dev/null, is written in place."""
        old = Place(self, path).status()
        if old is not None and not stat.S_ISREG(old.st_mode):
            with open(path, "wb") as device:
                device.writelines(data)
            return
        if old is not None and not os.access(path, os.W_OK):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        with (
            replacing(Place(self, os.path.realpath(path))) as temporary,
            open(
                os.open(temporary, flags, 0o600 if permissions is None else permissions), "wb"
            ) as file,
        ):
            file.writelines(data)
            file.flush()
            if old is not None:
                _inherit(file.fileno(), old)
            os.fsync(file.fileno())


def _inherit(descriptor: int, old: Status) -> None:
    """Take over the owner, group and mode, as far as the user may. Another group gets no permission
    that others lack."""
    for owner in (-1, old.st_uid):
        with suppress(OSError):
            os.fchown(descriptor, owner, old.st_gid)
    mode = old.st_mode & 0o777
    if os.fstat(descriptor).st_gid != old.st_gid:
        mode &= ~stat.S_IRWXG | (mode & stat.S_IRWXO) << 3
    os.fchmod(descriptor, mode)


class Place(NamedTuple):
    """A path in a store. ``prefix`` makes a URL of the path."""

    store: FileSystem | LocalStore
    path: str
    prefix: str = ""

    def __str__(self) -> str:
        return on_one_line(shown(os.fsencode(self.prefix + self.path)))

    def below(self, name: str) -> "Place":
        """An entry of this directory."""
        return self._replace(path=os.path.join(self.path, name))

    def status(self, *, follow: bool = True) -> Status | None:
        """The attributes, or None if nothing has this name."""
        look: Callable[[str], Status] = self.store.stat if follow else self.store.lstat
        try:
            return look(self.path)
        except FileNotFoundError:
            return None


@contextmanager
def replacing(place: Place) -> Iterator[str]:
    """Yield a path beside ``place``, at which the body creates what then replaces ``place``."""
    name = f".tidefs-cp-{RealRandomness().bytes(8).hex()}"
    temporary = os.path.join(os.path.dirname(place.path), name)
    try:
        yield temporary
        place.store.replace(temporary, place.path)
    except BaseException:
        with suppress(OSError):
            place.store.remove(temporary)
        raise
