"""The mounts of this machine, from the kernel's list (/proc/self/mountinfo).

Nothing here accesses a mount itself: without its servers it would not answer.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

TYPE = "fuse.tidefs"
SOURCE_PREFIX = "tidefs:"
FUSERMOUNT = "fusermount3"


class Mount(NamedTuple):
    """One mount of the kernel's list. ``device`` is its st_dev as ``major:minor``, ``owner`` and
    ``group`` who mounted it, as far as FUSE says so."""

    point: str
    type: str
    source: str
    device: str
    owner: int = 0
    group: int = 0

    @property
    def ours(self) -> bool:
        return self.type == TYPE

    @property
    def connection(self) -> int:
        """The number of a FUSE mount's connection."""
        return int(self.device.partition(":")[2])


def mounts() -> list[Mount]:
    """All mounts, in the order of mounting (proc_pid_mountinfo(5))."""
    return list(_parse(Path("/proc/self/mountinfo").read_bytes()))


class Place(NamedTuple):
    """A place where a file system is mounted: a path in a mount namespace (mount_namespaces(7))."""

    namespace: str
    point: str

    def __str__(self) -> str:
        here = os.readlink("/proc/self/ns/mnt")
        return self.point if self.namespace == here else f"{self.point} in a container"


def places(device: str) -> set[Place]:
    """All places where a file system is mounted: also by mount --bind, and in other mount
    namespaces.

    Each path is the one that processes in its namespace use. Namespaces of other users are visible
    to root only.
    """
    found: set[Place] = set()
    looked_at: set[str] = set()
    for process in Path("/proc").glob("[0-9]*"):
        try:
            namespace = os.readlink(process / "ns" / "mnt")
            if namespace not in looked_at:
                listed = list(_parse((process / "mountinfo").read_bytes()))
                if listed:  # a process sees only the mounts below its root (proc(5))
                    looked_at.add(namespace)
                found.update(Place(namespace, one.point) for one in listed if one.device == device)
        except OSError:
            continue  # it has ended, or is another user's
    return found


def mount_at(point: str) -> Mount | None:
    """The topmost mount on ``point``, an absolute path; None when there is none."""
    return next((mount for mount in reversed(mounts()) if mount.point == point), None)


def options_of(mount: Mount) -> list[str]:
    """The options of a mount and of its superblock, such as ``ro`` and ``nosuid``."""
    found: list[str] = []
    for line in Path("/proc/self/mountinfo").read_bytes().split(b"\n"):
        if mount in _parse(line):
            fields = line.split(b" ")
            found = os.fsdecode(fields[5] + b"," + fields[-1]).split(",")
    return found


def find(path: str) -> tuple[str, Mount | None]:
    """The mount point that a person means by ``path``, and the mount there.

    The last name is resolved only if need be: without its servers or its process, a mount would
    hang or fail.
    """
    parent, name = os.path.split(os.path.abspath(path))
    point = os.path.join(os.path.realpath(parent), name)
    mount = mount_at(point)
    if mount is None:
        point = os.path.realpath(point)
        mount = mount_at(point)
    return point, mount


def _parse(text: bytes) -> Iterator[Mount]:
    """The kernel escapes only space, tab, newline and backslash (fs/proc_namespace.c). Any other
    byte can be part of a name, also one that Python takes for the end of a line."""
    for line in filter(None, text.split(b"\n")):
        front, _, back = line.partition(b" - ")
        fields = [_unescape(field) for field in front.split(b" ")]
        kind, source, *options = [_unescape(field) for field in back.split(b" ")]
        if kind == TYPE:
            source = _read_source(source)
        yield Mount(fields[4], kind, source, fields[2], *_owner(options[-1]))


def _owner(options: str) -> tuple[int, int]:
    found = re.search(r"(?:^|,)user_id=(\d+),group_id=(\d+)", options)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def source_of(name: str) -> str:
    """The source of a TideFS mount in the kernel's list. It is ASCII, for libfuse."""
    return SOURCE_PREFIX + name.encode("unicode_escape").decode("ascii")


def _read_source(text: str) -> str:
    try:
        return text.encode("ascii").decode("unicode_escape")
    except UnicodeError:
        return text  # of another program


def _unescape(field: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda found: bytes([int(found[1], 8)]), field))
