"""Clones a directory with system calls, for a user who can reach only another user's mount.

The kernel checks each permission, and copy_file_range(2) shares the data. The tree is built in a
private directory beside the target. That directory also has a lock file, because the kernel does
not pass the locks of directories to a mount. Whoever gets the lock may remove what is left.
"""

import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ....fs import local_paths
from ...exits import Exit, Failure
from ...interruption import interruption
from ..mounts.call import sync
from ..restores.file_operations import exists
from ..restores.mount_files import MOUNT, sync_directory
from ..restores.snapshot_restore import SnapshotRestore
from ..results import Clone
from ..snapshots import mounted
from ..snapshots.mounted import SnapshotDirectory
from .rules import Order, may_clone, unfinished_name

LOCK, TREE = "lock", "unfinished-clone"


def clone(
    order: Order,
    source: SnapshotDirectory,
    parent: SnapshotDirectory,
    on_progress: Callable[[int, int], None],
    say: Callable[[str], None],
) -> Clone:
    """Create the whole clone, or remove what was created. The result names no omitted volumes."""
    target = Path(order.target)
    if order.snapshot is None:
        if source.path.stat().st_uid != os.geteuid():
            raise order.may_not_snapshot()
        if parent.path.resolve().is_relative_to(source.path.resolve()):
            raise order.inside()
    else:
        source.snapshot(order.snapshot)
    name = unfinished_name(parent.inode, target.name, os.geteuid())
    tree = parent.path / name / TREE

    def clean_up() -> None:
        _remove(tree)
        if order.snapshot is None and name in MOUNT.snapshots_of(source.path):
            mounted.remove(source, [name])

    try:
        with interruption.caught(), _locked(order, tree.parent, say):
            try:
                clean_up()
                if exists(MOUNT, target):
                    raise order.exists()
                if order.snapshot is None:
                    mounted.create(source, name)
                done = _build(order, source.snapshot(order.snapshot or name), tree, on_progress)
                _publish(order, tree, target)
            finally:
                with interruption.held():
                    clean_up()
        sync_directory(parent.path)
    except OSError as error:
        if error.errno == errno.EDQUOT:
            raise order.over_quota(os.strerror(errno.EDQUOT)) from None
        cause = f"{error.filename or target}: {error.strerror}"
        raise Failure(Exit.FAILURE, f"{cause}: remove the cause, and repeat the command") from None
    return done


def _build(
    order: Order, snapshot: Path, tree: Path, on_progress: Callable[[int, int], None]
) -> Clone:
    work, user = SnapshotRestore(MOUNT, snapshot, tree, (), on_progress), MOUNT.user()
    try:
        found = work.differences()
        if refused := [
            "/".join(one.path.parts)
            for one in found
            if not may_clone(user, one.then.st_mode, one.then.st_uid, one.then.st_gid)
        ]:
            raise order.may_not_clone(refused)
        work.restore(found)
        sync(tree.parent)  # the mount reports a refusal of a buffered change only here
    except OSError as error:
        if not local_paths.exists(snapshot):
            raise order.snapshot_removed() from None
        if error.errno == errno.EACCES and Path(error.filename or "").is_relative_to(snapshot):
            path = Path(error.filename).relative_to(snapshot)
            raise order.may_not_clone(["/".join(path.parts)]) from None
        raise
    return Clone(order.target, work.restored, work.copied_bytes, [])


def _publish(order: Order, tree: Path, target: Path) -> None:
    """A directory needs write permission to get another parent (rename(2))."""
    mode = stat.S_IMODE(tree.stat().st_mode)
    with interruption.held():
        if not mode & stat.S_IWUSR:
            tree.chmod(mode | stat.S_IWUSR)
        try:
            MOUNT.rename(tree, target)
        except FileExistsError:
            raise order.exists() from None
        if not mode & stat.S_IWUSR:
            target.chmod(mode)


@contextmanager
def _locked(order: Order, directory: Path, say: Callable[[str], None]) -> Iterator[None]:
    while (descriptor := _lock(order, directory, say)) is None:
        pass
    try:
        yield
    finally:
        with suppress(OSError):  # the next clone may have created its lock file already
            if not exists(MOUNT, directory / TREE):
                (directory / LOCK).unlink()
                directory.rmdir()
        os.close(descriptor)


def _lock(order: Order, directory: Path, say: Callable[[str], None]) -> int | None:
    """Create the directory, and lock it. None: the previous holder has removed it meanwhile."""
    with suppress(FileExistsError):
        directory.mkdir(mode=stat.S_IRWXU)
    descriptor = None
    with suppress(FileNotFoundError):
        found = directory.lstat()
        is_private = stat.S_ISDIR(found.st_mode) and not found.st_mode & 0o077
        if found.st_uid != os.geteuid() or not is_private:
            raise order.in_the_way(directory.name)
        descriptor = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say(order.waiting())
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        if os.path.samestat(os.fstat(descriptor), (directory / LOCK).lstat()):
            return descriptor
    if descriptor is not None:
        os.close(descriptor)
    return None


def _remove(top: Path) -> None:
    """Like ``rm -rf``, also for read-only directories, and without recursion."""
    directories = [top] if exists(MOUNT, top) else []
    for directory in directories:
        directory.chmod(stat.S_IRWXU)
        for name, status in MOUNT.entries(directory).items():
            if stat.S_ISDIR(status.st_mode):
                directories.append(directory / name)
            else:
                (directory / name).unlink()
    for directory in reversed(directories):
        directory.rmdir()
