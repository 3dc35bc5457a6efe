"""The values that the Python API returns."""

import errno
import os
import stat
from typing import NamedTuple

from ...fs.attributes import Attributes
from ..fuse.st_ino import folded, st_ino_of
from ..fuse.translation import FORMAT_BITS, blocks_of
from ..ids.id_map import UNMAPPED, IdMap

NS_PER_S = 10**9
_INODE_END = 1 << 64
_CLUSTERS = (1 << 61) - 1


class Stat(NamedTuple):
    """The attributes of a file, named as in ``os.stat_result``.

    ``version`` is an opaque text that changes when the contents change or the file is replaced.
    """

    st_mode: int
    st_ino: int
    st_nlink: int
    st_uid: int
    st_gid: int
    st_size: int
    st_blocks: int
    st_rdev: int
    st_atime_ns: int
    st_mtime_ns: int
    st_ctime_ns: int
    version: str

    @property
    def st_atime(self) -> float:
        return self.st_atime_ns / NS_PER_S

    @property
    def st_mtime(self) -> float:
        return self.st_mtime_ns / NS_PER_S

    @property
    def st_ctime(self) -> float:
        return self.st_ctime_ns / NS_PER_S

    def is_dir(self) -> bool:
        return stat.S_ISDIR(self.st_mode)

    def is_file(self) -> bool:
        return stat.S_ISREG(self.st_mode)

    def is_symlink(self) -> bool:
        return stat.S_ISLNK(self.st_mode)


def inode_base_of(cluster: str) -> int:
    """What a connection adds to the inode numbers of a member cluster. It depends only on the id,
    so all processes agree on ``version``, and on ``st_ino``, which is the folded sum."""
    return (int.from_bytes(cluster.encode()) % _CLUSTERS + 1) * _INODE_END


def identity_of(found: Stat, home: str) -> tuple[int, int]:
    """Numbers for the cluster of a file and for its inode there. They are the same through any
    connection, whatever its ``home``."""
    cluster, inode = divmod(int(found.version.partition("-")[0], 16), _INODE_END)
    return cluster or inode_base_of(home) // _INODE_END, inode


def version_of(attributes: Attributes, inode_base: int) -> str:
    """The version of a file. Inode numbers are never reused."""
    return f"{inode_base + attributes.inode:x}-{attributes.data_version:x}"


def stat_of(attributes: Attributes, inode_base: int = 0, ids: IdMap = UNMAPPED) -> Stat:
    """The attributes in the form of stat(2)."""
    return Stat(
        FORMAT_BITS[attributes.kind] | attributes.mode,
        folded(inode_base + attributes.inode) if inode_base else st_ino_of(attributes.inode),
        attributes.links,
        ids.local_uid(attributes.uid),
        ids.local_gid(attributes.gid),
        attributes.size,
        blocks_of(attributes),
        attributes.device,
        attributes.atime_ns,
        attributes.mtime_ns,
        attributes.ctime_ns,
        version_of(attributes, inode_base),
    )


class DirEntry:
    """An entry of a directory. Its methods send no request, and do not follow symbolic links."""

    __slots__ = ("_stat", "name", "path", "position")

    def __init__(self, directory: str, name: bytes, position: int, found: Stat | None) -> None:
        """``found`` is None if the directory may be read but not searched."""
        self.name = os.fsdecode(name)
        self.path = os.path.join(directory, self.name)
        self.position = position
        """``scandir`` continues after this entry, even once the entry is removed."""
        self._stat = found

    def stat(self) -> Stat:
        """The attributes at the time of the listing."""
        if self._stat is None:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), self.path)
        return self._stat

    def is_dir(self) -> bool:
        return self.stat().is_dir()

    def is_file(self) -> bool:
        return self.stat().is_file()

    def is_symlink(self) -> bool:
        return self.stat().is_symlink()

    def __fspath__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return f"<tidefs.DirEntry {self.name!r}>"


class Replica(NamedTuple):
    """A chunkserver: the name of its machine, and its ``tcp:host:port`` or ``unix:/path``
    addresses."""

    host: str
    addresses: tuple[str, ...]


class Location(NamedTuple):
    """A range of a file, and its reachable replicas. A hole has none, nor has a file that is small
    enough to be stored on the metaservers."""

    offset: int
    length: int
    replicas: tuple[Replica, ...]

    @property
    def hosts(self) -> tuple[str, ...]:
        """The names of the machines that hold the range."""
        return tuple(dict.fromkeys(replica.host for replica in self.replicas))


class Snapshot(NamedTuple):
    """A snapshot of a directory. Its files are below ``path``."""

    name: str
    path: str
    created_ns: int
