"""Keeps a user's state directory and keyring usable while a mount covers them, as one on the home
directory does.

The client opens the mount point before it mounts (`fs/covered_directory.py`). Its status file has
the number of that descriptor, through which commands and a successor open the directory too.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress

from ...fs.access.keyring import keyring_directory
from ...fs.covered_directory import covers, descriptor_of, kept_reachable
from ...fs.errors import Code, TideError
from ..fuse.mountinfo import Mount, mounts
from ..wholefile.cache_dir import default_directory, earlier_directory
from .status_file import status_of

_FLAGS = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC


def before_mounting(
    directory: str | None, point: str, more: Iterable[str] = ()
) -> AbstractContextManager[None]:
    """Keep the directory ``point`` open during the block, if this process needs files below it.
    ``directory``: the option ``cache_dir``. ``more``: further paths that it needs. Other mount
    points stay closed, because opening one would trigger an automount."""
    needed = [*user_directories(directory), *more]
    if descriptor_of(point) is not None or not covers(point, needed):
        return nullcontext()
    return kept_reachable(point, os.open(point, _FLAGS))


@contextmanager
def below_own_mounts() -> Iterator[None]:
    """During the block, reach the directories that the clients of this user keep open."""
    with ExitStack() as stack:
        for mount in _own_mounts():
            with suppress(OSError, TideError):  # the client has just ended
                status = status_of(mount)
                if status and status.covered is not None and descriptor_of(mount.point) is None:
                    descriptor = os.open(f"/proc/{status.pid}/fd/{status.covered}", _FLAGS)
                    stack.enter_context(kept_reachable(mount.point, descriptor))
        yield


def dead_cover() -> str | None:
    """The point of a dead mount that hides the state directory, if there is one."""
    dead = [mount.point for mount in _own_mounts() if status_of(mount) is None]
    with suppress(RuntimeError):  # Path.home: the user has no home directory
        return next((point for point in dead if covers(point, [default_directory()])), None)
    return None


def _own_mounts() -> list[Mount]:
    with suppress(OSError):  # /proc is missing
        return [mount for mount in mounts() if mount.is_tidefs and mount.owner == os.geteuid()]
    return []


def check_successor(directory: str | None, point: str) -> None:
    """Raise NOT_SUPPORTED if this process would look for its files in the mount that it takes
    over."""
    if descriptor_of(point) is None and covers(point, user_directories(directory)):
        raise TideError(
            Code.NOT_SUPPORTED,
            f"the mount covers files of this user below {point}, and its client does not pass them"
            " on: unmount and mount again",
        )


def user_directories(directory: str | None) -> list[str]:
    """The directories of this user that mounts and commands read, and ``directory``."""
    paths = [directory] if directory else []
    for locate in (default_directory, earlier_directory, keyring_directory):
        with suppress(RuntimeError):  # Path.home: the user has no home directory
            paths.append(str(locate()))
    return paths
