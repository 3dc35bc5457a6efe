"""Locates and locks the cache directory of a mount, which one mount uses at a time."""

from __future__ import annotations

import glob
import hashlib
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from ...fs import local_paths
from ...fs.covered_directory import covers, kept_reachable, real_path
from ...fs.errors import Code, TideError
from ...fs.process.identity import LOCK
from ...fs.process.process import locked
from ..cache_format import QUARANTINE

log = logging.getLogger(__name__)

NAME_BYTES = 200
ROLE = "mount"
IDENTITY = "identity"
"""The file that names the cluster of a cache."""
OFFLINE_SUFFIX = "+alone"
"""The name suffix for mode ``coda``. A plus sign in the name of a mount point is quoted."""
ELSEWHERE = "+elsewhere"
"""A subdirectory of the default directory, with a symbolic link to each ``-o cache_dir=`` path."""
CONNECTIONS = "+connections"
"""A subdirectory of the default directory, with the cache directories of the Python API."""
SYSTEM_DIRECTORY = "/var/lib/tidefs/mounts"
"""The state directory of root. Servers and the CSI driver may have their data beside it."""
LOST_PREFIX = f"{QUARANTINE}/lost-"
"""The start of the paths of saved lost changes (`client/salvage/file_format.py`)."""


def default_directory() -> str:
    """The state directory of this user. It holds unsent work, so it must not be where programs
    and people delete caches (XDG Base Directory Specification)."""
    if state_home := os.environ.get("XDG_STATE_HOME"):
        return os.path.join(state_home, "tidefs")
    if os.geteuid() == 0 and not _has_chosen_home():
        return SYSTEM_DIRECTORY
    return str(Path.home() / ".local/state/tidefs")


def _has_chosen_home() -> bool:
    """Whether root has set $HOME to get a separate environment, or is an ordinary user outside its
    user namespace. A boot, a login and sudo must all find the same directory."""
    accounts = ("root", os.environ.get("SUDO_USER") or "root")
    usual = {"/", *(os.path.expanduser(f"~{account}") for account in accounts)}
    return os.path.normpath(os.environ.get("HOME") or "/") not in usual


def parent_directory(directory: str | None) -> str:
    """The directory that has the cache directories, given the option ``cache_dir``."""
    return real_path(directory or default_directory())


def keep_reachable(directory: str | None, point: str) -> AbstractContextManager[None]:
    """Enter this before mounting on ``point``. During the block, ``parent_directory`` and a
    ``RealDisk`` at or below its result work even if the mount covers them."""
    parents = [] if directory is None else [directory]
    with suppress(RuntimeError):  # Path.home: the user has no home directory
        parents.append(default_directory())
    if not covers(point, parents):
        return nullcontext()
    return kept_reachable(point, os.open(point, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC))


def directory_of(
    directory: str | None, point: str, *, works_offline: bool = False, member: str = ""
) -> str:
    """The cache directory of the mount on ``point``, below ``directory`` (None: the user's
    default).

    ``works_offline``: for a mode that works offline. Such a mode has a separate directory, because
    that may hold the only copy of a file. ``member``: see ``of_member``.
    """
    parent = parent_directory(directory)
    suffix = OFFLINE_SUFFIX if works_offline else ""
    own = os.path.join(parent, quote(point, safe="")[-NAME_BYTES:] + suffix)
    return of_member(own, member) if member else own


def of_member(own: str, cluster: str) -> str:
    """The cache directory for a member cluster, given that for the mounted cluster."""
    return f"{own}+{cluster}"


class LockedDirectory(NamedTuple):
    """A cache directory, and the descriptor that holds its lock."""

    path: str
    lock: int


@contextmanager
def cache_directory(
    directory: str | None, point: str, *, works_offline: bool = False, member: str = ""
) -> Iterator[LockedDirectory]:
    """Lock and yield the cache directory of a mount (see ``directory_of``). The next mount on the
    same point finds its files again. Raises BUSY if another mount uses it."""
    own = directory_of(directory, point, works_offline=works_offline, member=member)
    parent = os.path.dirname(own)
    _check_visible(parent, point)
    with locked(own, ROLE) as lock:
        if directory is not None:
            _register(parent, point, parent_directory(None))
        yield LockedDirectory(own, lock)


def salvage_directory(directory: str | None, point: str) -> Callable[[], str]:
    """The ``locate`` of a mount's ``SalvageStore``. The paths are resolved now, because a process
    must not access its own mount."""
    own = directory_of(directory, point)
    default = ""
    if directory is not None:
        with suppress(RuntimeError):  # Path.home: the user has no home directory
            default = parent_directory(None)

    def locate() -> str:
        _check_visible(own, point)
        if default:
            _register(os.path.dirname(own), point, default)
        return own

    return locate


def _check_visible(parent: str, point: str) -> None:
    if Path(parent).is_relative_to(point):
        raise TideError(
            Code.INVALID,
            f"the cache would lie in {parent}, which the mount on {point} hides: choose a directory"
            " on a local disk (-o cache_dir=DIRECTORY)",
        )


def _register(parent: str, point: str, default: str) -> None:
    """Let ``all_directories`` find the caches in ``parent``."""
    links = Path(default, ELSEWHERE)
    reason = "the mount hides it"
    if not links.is_relative_to(point):
        try:
            links.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            links.mkdir(mode=0o700, exist_ok=True)
            with suppress(FileExistsError):
                (links / _link_name(parent)).symlink_to(parent)
        except OSError as error:
            reason = error.strerror or str(error)
        else:
            return
    log.warning(
        "%s cannot be recorded in %s (%s): commands find unsent work in it only if it is named, as"
        " in `tidefs salvage %s`",
        parent,
        links,
        reason,
        parent,
    )


def unregister(directory: str) -> None:
    """Forget a ``-o cache_dir=`` path that has been removed."""
    with suppress(OSError):
        Path(default_directory(), ELSEWHERE, _link_name(os.path.realpath(directory))).unlink()


def _link_name(parent: str) -> str:
    return hashlib.sha256(os.fsencode(parent)).hexdigest()[:32]


def all_directories(directory: str | None = None) -> list[Path]:
    """The cache directories of this user: in the default location, in every location that ``-o
    cache_dir=`` has named, and in ``directory``."""
    default = Path(default_directory())
    parents = [default, *_entries(default / ELSEWHERE), *([Path(directory)] if directory else [])]
    real = dict.fromkeys(Path(os.path.realpath(parent)) for parent in parents)
    found = [cache for parent in real for cache in directories_in(parent)]
    found += filter(has_lost_changes, _entries(Path(os.path.realpath(default), CONNECTIONS)))
    return [cache for cache in found if _is_own(cache)]


def directories_in(parent: Path) -> list[Path]:
    """The cache directories in one directory."""
    return [entry for entry in _entries(parent) if is_cache(entry)]


def is_cache(directory: Path) -> bool:
    """Whether a mount has used the directory as its cache. A damaged cache may lack any file."""
    has = {
        name
        for name in (LOCK, "identity", "c", "journal")
        if local_paths.exists(directory / name, follow_symlinks=False, if_unknown=False)
    }
    if local_paths.exists(directory / QUARANTINE, follow_symlinks=False, if_unknown=False):
        has.add(QUARANTINE)
    is_named = "%2F" in directory.name
    return {"identity", "c"} <= has or (bool(has) and is_named) or has_lost_changes(directory)


def has_lost_changes(directory: Path) -> bool:
    """Whether lost changes are saved in a cache directory."""
    return any(glob.iglob(f"{LOST_PREFIX}*", root_dir=directory))


def _is_own(directory: Path) -> bool:
    try:
        return directory.stat().st_uid == os.geteuid()
    except OSError:
        return False


def _entries(directory: Path) -> list[Path]:
    try:
        return sorted(directory.iterdir())
    except OSError:
        return []
