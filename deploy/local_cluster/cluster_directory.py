"""The directory of a cluster on one machine: its layout, its locks, and atomic writes.

::

    DIR/cluster.toml        the members and settings, see cluster_file.py
    DIR/lock                locked (flock) while a command starts or stops servers
    DIR/lock.members        locked (flock) while a command changes the group of metaservers
    DIR/lock.supervisor     locked (flock) by `tidefs up --foreground`, see supervisor.py
    DIR/supervisor.json     its process id and the servers that fail
    DIR/meta-1/             a member: config.toml, data/, log, pid, host, ready
    DIR/chunk-1/ ...
    DIR/access/             certificates, see access.py, and the remembered members
    DIR/run/                the sockets and the owner's identity, or a link to their directory
    DIR/mounts/             the processes that use the cluster, see mount_refs.py
    DIR/keep                exists while the cluster runs because of `tidefs up`, see mount_refs.py
    DIR/joining.key         this machine's key, until `tidefs join` has written cluster.toml
    DIR/new-ID/             the directory of a new metaserver, see data_directories.py
    DIR/removed-NAME/       the directory of a former member, preserved for inspection

The ``config.toml`` of each member is written from ``cluster.toml`` at each start, so that the
directory may be moved while nothing runs.
"""

import fcntl
import os
import pwd
import re
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import trio

from ...fs import local_paths
from ...fs.errors import Code, TideError
from ...fs.ports import ballast
from ...fs.ports.disk_real import RealDisk
from ...fs.ports.replace_file import replace_file, temporary_path
from ...fs.process.identity import LOST_FOUND
from ..terminal.exits import Exit, Failure
from ..terminal.waits import report_wait
from .other_machines import check_runs_nowhere_else

CLUSTER_FILE = "cluster.toml"
LOCK_FILE = "lock"
JOINING_KEY = "joining.key"
MEMBERS_LOCK_FILE = "lock.members"
NEW_DIRECTORY = re.compile("new-[0-9a-f]{16}")
"""The directory of a metaserver that is not in the cluster yet."""

WRITING_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH
"""Whoever can write a cluster directory can replace its sockets and its configuration."""

Echo = Callable[[str], None]
"""Prints a progress message."""


@contextmanager
def os_failures(directory: Path, remedy: str = "") -> Iterator[None]:
    """Turn an OSError below ``directory`` into a Failure. ``remedy`` is for any error other than
    a missing permission."""
    try:
        yield
    except OSError as error:
        name = error.filename if error.filename is not None else directory
        message = f"{name}: {error.strerror or error}"
        if isinstance(error, PermissionError):
            message += "; check its permissions, or run as the owner of the directory"
        elif remedy:
            message += f"; {remedy}"
        raise Failure(Exit.MISSING_PREREQUISITE, message) from None


def is_cluster(directory: Path) -> bool:
    """Whether there is a cluster in the directory."""
    with os_failures(directory):
        return local_paths.exists(directory / CLUSTER_FILE)


def find_cluster(directory: Path) -> bool:
    """Whether the directory contains a cluster. Failure(FOREIGN) if it contains none and none can
    be created, which requires an empty or new directory."""
    if is_cluster(directory):
        return True
    with os_failures(directory):
        if not local_paths.exists(directory):
            if not local_paths.is_directory(directory.parent):
                raise Failure(
                    Exit.FOREIGN,
                    f"{directory}: its parent directory does not exist; create it first",
                )
            return False
        if not local_paths.is_directory(directory):
            raise Failure(
                Exit.FOREIGN, f"{directory} is not a directory; give a directory, or a new name"
            )
        found = _foreign_entries(directory)
    if is_cluster(directory):  # another command created it meanwhile
        return True
    if found:
        raise Failure(
            Exit.FOREIGN,
            f"{directory} has other content ({', '.join(found[:3])}{', ...' if found[3:] else ''})"
            " and no cluster; give a cluster directory, or an empty or new directory",
            code=Code.NO_ENTRY,
            in_python=f"there is no cluster in {directory}: give a cluster directory, a mount point"
            " or host:port",
        )
    return False


def _foreign_entries(directory: Path) -> list[str]:
    """Return the entries of the directory, except the leftovers of an interrupted cluster
    creation, and empty disks that are mounted for future members."""
    if local_paths.exists(directory / JOINING_KEY):  # `tidefs join` has found none
        return []
    ours = {ballast.BALLAST, LOCK_FILE, LOST_FOUND, temporary_path(CLUSTER_FILE)}
    ours.add(temporary_path(JOINING_KEY))
    ours |= {
        entry.name for entry in directory.iterdir() if _is_prepared(entry, r"(meta|chunk)-\d+")
    }
    found = sorted(set(os.listdir(directory)) - ours)
    return [name for name in found if not NEW_DIRECTORY.fullmatch(name)]


def _is_prepared(path: Path, pattern: str) -> bool:
    return bool(re.fullmatch(pattern, path.name) and local_paths.is_directory(path)) and all(
        entry.name == LOST_FOUND or _is_prepared(entry, "data") for entry in path.iterdir()
    )


def other_owner(directory: Path) -> int | None:
    """The owner of a cluster directory, unless the new files of this process belong to that user.

    The owner is the user who last started the servers, and so wrote their ``config.toml``. If
    several users did, as release 0.3 allowed, root takes precedence.
    """
    owners = set()
    with suppress(OSError):
        for config in directory.glob("*/config.toml"):
            with suppress(OSError):
                owners.add(config.stat().st_uid)
    owner = min(owners, default=os.geteuid())
    if owner == os.geteuid():
        return None
    with suppress(OSError), tempfile.TemporaryFile(dir=directory) as probe:
        if os.fstat(probe.fileno()).st_uid == owner:  # the file system maps users, as NFS can
            return None
    return owner


def check_owner(directory: Path) -> None:
    """Raise Failure unless this user owns the cluster, whose owner could not use the files of
    another."""
    if (owner := other_owner(directory)) is None:
        return
    try:
        name = pwd.getpwuid(owner).pw_name
    except KeyError:
        name = str(owner)
    raise Failure(
        Exit.MISSING_PREREQUISITE,
        f"the servers in {directory} belong to user {name}: start or change them as that user. To"
        f" give them to another user, stop them and run `chown -R USER: {directory}` as root",
    )


def withdraw(path: Path, permissions: int) -> None:
    """Remove permissions from a path, if it exists and this user can change its mode."""
    with suppress(FileNotFoundError, PermissionError):
        if (mode := stat.S_IMODE(path.stat().st_mode)) & permissions:
            path.chmod(mode & ~permissions)


def _open_lock(directory: Path, file: str) -> int:
    """Open a lock file. A new one belongs to the owner of the cluster."""
    path = directory / file
    flags = os.O_RDWR | os.O_CLOEXEC
    with os_failures(directory):
        try:
            lock = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError:
            return os.open(path, flags)
        if os.geteuid() == 0 and (owner := other_owner(directory)):
            os.fchown(lock, owner, -1)
        return lock


@contextmanager
def locked(
    directory: Path, echo: Echo, file: str = LOCK_FILE, *, any_user: bool = False
) -> Iterator[None]:
    """Lock the cluster against other commands; the directory must exist. Only its owner may, unless
    the caller creates no file that the owner needs, and says so with ``any_user``.
    Failure(BUSY) if the servers run on another machine."""
    if not any_user:
        check_owner(directory)
    lock = _open_lock(directory, file)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            report_wait(echo, f"waiting for another tidefs command on {directory} ...")
            fcntl.flock(lock, fcntl.LOCK_EX)
        check_runs_nowhere_else(directory)
        ballast.shrink_if_full(str(directory))
        yield
    finally:
        os.close(lock)


@contextmanager
def locked_if_free(directory: Path, file: str) -> Iterator[bool]:
    """Like ``locked``, without waiting; yields whether this process has the lock."""
    lock = _open_lock(directory, file)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_locked = True
        except BlockingIOError:
            is_locked = False
        yield is_locked
    finally:
        os.close(lock)


def write_safely(path: Path, text: str) -> None:
    """Replace a file durably: a crash leaves the old one or the new one."""
    disk = RealDisk(str(path.parent), file_mode=0o644)
    try:
        trio.run(replace_file, disk, path.name, [text.encode()])
    except TideError as error:
        raise Failure(Exit.MISSING_PREREQUISITE, error.detail) from None
