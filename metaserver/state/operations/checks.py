"""Checks of the values in a request: names, numbers, times. The codec has checked their types."""

from typing import Any

from ....fs.errors import Code, ErrorData, TideError
from ....fs.messages.base import Request
from ....fs.messages.locks import LockKind, SetLock, TestLock, Unlock
from ....fs.messages.meta import Commit, GetLayout, Publish, Punch, SetAttributes, ShareData
from ....fs.messages.volumes import Role
from ....fs.replicated_limits import (
    FILE_MAX_BYTES,
    LINKS_MAX,
    LOCK_END,
    NAME_MAX_BYTES,
    REPLICAS_MAX,
    VOLUME_NAME_MAX,
    XATTR_NAME_MAX_BYTES,
)
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.inode import Inode

MODE_END = 0o10000
OWNER_END = 1 << 32
DEVICE_END = 1 << 64
TIME_END = 1 << 63
NUMBER_END = 1 << 64
PID_END = 1 << 32


def check_replica_count(replicas: int) -> None:
    """Check the range of the cluster's replica count."""
    if not 0 < replicas <= REPLICAS_MAX:
        raise TideError(
            Code.INVALID, f"the replica count must be 1 to {REPLICAS_MAX}, not {replicas}"
        )


def check_name(name: bytes) -> None:
    """Check that a name is valid for a directory entry."""
    if len(name) > NAME_MAX_BYTES:
        raise TideError(
            Code.NAME_TOO_LONG, f"a name has at most {NAME_MAX_BYTES} bytes, not {len(name)}"
        )
    if name in {b"", b".", b".."} or b"/" in name or b"\0" in name:
        raise TideError(Code.INVALID, f"{printable(name)} cannot be a name")


def check_mode(mode: int) -> None:
    """Check that a mode has only permission bits."""
    if not 0 <= mode < MODE_END:
        raise TideError(Code.INVALID, f"mode {mode:#o} is more than permission bits")


def check_caching(mode: str) -> None:
    """Check the syntax of a consistency mode, which may be empty. Only clients know the modes."""
    if len(mode) > VOLUME_NAME_MAX or not all(c.isalnum() or c in "_-" for c in mode):
        raise TideError(Code.INVALID, f"{mode!r} cannot be the name of a mode")


def check_owner(uid: int, gid: int) -> None:
    """Check the range of a user id and a group id."""
    if not (0 <= uid < OWNER_END and 0 <= gid < OWNER_END):
        raise TideError(Code.INVALID, f"uid {uid} or gid {gid} is not a 32-bit number")


def check_device(device: int) -> None:
    """Check the range of a device number."""
    if not 0 <= device < DEVICE_END:
        raise TideError(Code.INVALID, f"device {device} is not a 64-bit number")


def check_time(time_ns: int | None) -> None:
    """Check the range of an optional time, in nanoseconds since 1970."""
    if time_ns is not None and not -TIME_END <= time_ns < TIME_END:
        raise TideError(Code.INVALID, f"time {time_ns} ns is not a signed 64-bit number")


def check_size(size: int | None) -> None:
    """Check the range of an optional file size."""
    if size is None:
        return
    if size < 0:
        raise TideError(Code.INVALID, f"size {size}")
    if size > FILE_MAX_BYTES:
        raise TideError(
            Code.FILE_TOO_LARGE, f"a file has at most {FILE_MAX_BYTES} bytes, not {size}"
        )


def check_xattr_name(name: bytes) -> None:
    """Check the name of an extended attribute."""
    if len(name) > XATTR_NAME_MAX_BYTES:
        raise TideError(
            Code.NO_BUFFER_ROOM,
            f"an attribute's name has at most {XATTR_NAME_MAX_BYTES} bytes, not {len(name)}",
        )
    if not name or b"\0" in name:
        raise TideError(Code.INVALID, f"{printable(name)} cannot be an attribute's name")


def check_link_limit(inode: Inode) -> None:
    """Check that ``inode`` can have one more link."""
    if inode.links >= LINKS_MAX:
        raise TideError(
            Code.TOO_MANY_LINKS, f"inode {inode.number} has {inode.links}, which is the most"
        )


def check_same_volume(inode: Inode, other: Inode) -> None:
    """Raise CROSS_DEVICE for inodes of different volumes: names and chunks stay within one."""
    if inode.volume != other.volume:
        raise TideError(
            Code.CROSS_DEVICE,
            f"inode {inode.number} is in volume {inode.volume}, inode {other.number} in"
            f" {other.volume}",
            data=ErrorData(crosses_volumes=True),
        )


def check_no_mount_point(inode: Inode, where: str) -> None:
    """Raise IN_USE for a volume's root, whose name changes only by mounting the volume
    elsewhere."""
    if inode.is_mount_point:
        raise TideError(Code.IN_USE, f"{where} is the root of a volume")


def already_exists(directory: Inode, name: bytes) -> TideError:
    """The error for a name that exists already."""
    return TideError(Code.EXISTS, f"{printable(name)} in directory {directory.number}")


def check_lock(request: SetLock | Unlock | TestLock, session: int, *, pid: int = 0) -> None:
    """Check range, owner and process of a lock, and whether its kind allows them."""
    start = request.start
    end = request.end
    kind = request.kind
    if not 0 <= start < end <= LOCK_END:
        raise TideError(
            Code.INVALID, f"a lock from {start} to {end}; it has a byte, and ends at {LOCK_END}"
        )
    if kind is not LockKind.RANGE and (start, end) != (0, LOCK_END):
        raise TideError(
            Code.INVALID, f"a {kind.name} lock is of all of the file: from 0 to {LOCK_END}"
        )
    if kind is LockKind.APPEND and not getattr(request, "exclusive", True):
        raise TideError(Code.INVALID, "the turn to append cannot be shared")
    if not 0 <= request.owner < NUMBER_END:
        raise TideError(Code.INVALID, f"owner {request.owner} is not a 64-bit number")
    if not 0 <= pid < PID_END:
        raise TideError(Code.INVALID, f"process {pid} is not a 32-bit number")
    if not 0 < session < NUMBER_END:
        raise TideError(Code.INVALID, f"a lock belongs to a session, and {session} is none")


def _writes_to_trash(tables: Tables, request: Request[Any]) -> bool:
    """Whether a request would change the content of a file in the trash."""
    if not isinstance(request, Commit | Punch | Publish | ShareData | SetAttributes | GetLayout):
        return False
    if isinstance(request, SetAttributes) and request.size is None:
        return False
    if isinstance(request, GetLayout) and not request.write:
        return False
    source = request.source if isinstance(request, Publish) else 0
    return tables.inodes.is_unwritable(request.inode) or tables.inodes.is_unwritable(source)


def check_not_in_trash(tables: Tables, request: Request[Any]) -> None:
    """Raise STALE_HANDLE for a write to a file in the trash, which counts as deleted."""
    if _writes_to_trash(tables, request):
        raise TideError(Code.STALE_HANDLE, "the file was deleted")


def check_no_snapshots(tables: Tables, inode: Inode, where: str) -> None:
    """Raise NOT_EMPTY for a directory that has snapshots: they would lose their path. A standby
    must follow its source, where the directory has none, so these are then reached by number."""
    is_standby = tables.volume_roles.of(inode.volume) is Role.STANDBY
    if inode.number in tables.history.directories and not is_standby:
        raise TideError(Code.NOT_EMPTY, f"{where} has snapshots: remove them first")
