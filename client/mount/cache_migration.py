"""Moves the cache directories of releases up to 0.7 from ~/.cache to the state directory.

Within one file system, a move is a rename. Otherwise it takes these steps, each of which is durable
before the next begins. ``staging`` is in the state directory.

1. Copy the source to ``staging/copying``, and rename the copy into ``staging/copied``.
2. Rename the source into ``+moved`` beside it. This commits the move.
3. Rename the copy to its place.
4. Delete the source.

After a kill, the next migration completes a committed move, and discards any other copy. So a mount
never finds unsent work twice, or only a part of it.
"""

import errno
import fcntl
import logging
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ...fs import local_paths
from ...fs.covered_directory import reachable, real_path, shown
from ...fs.errors import Code, TideError
from ...fs.process.identity import LOCK
from ..fuse.mountinfo import mounts
from ..wholefile import cache_dir
from ..wholefile.cache_dir import CONNECTIONS, ELSEWHERE, IDENTITY, OFFLINE_SUFFIX, entries_of
from . import earlier_notes

log = logging.getLogger(__name__)

STAGING = "+moving"
MOVED = "+moved"
DUPLICATES = "+duplicates"
"""Has a directory for each cache whose name was taken. Commands find it through ELSEWHERE."""


def migrate_all() -> None:
    """Move what no client uses. What cannot be moved now stays where commands also find it."""
    with suppress(OSError, RuntimeError, TideError):  # RuntimeError: the user has no home
        migration = _Migration()
        if migration.is_due:
            in_use = {cache_dir.name_of(mount.point) for mount in mounts() if mount.is_tidefs}
            is_chosen = migration.is_chosen
            migration.run(lambda name: not is_chosen and name not in in_use, waits=False)


def migrate_for(point: str) -> None:
    """Move the directories of a mount point before it is mounted. Raises TideError if a file cache
    stays behind, because the mount would ignore its unsent work."""
    try:
        migration = _Migration()
    except RuntimeError:  # the user has no home
        return
    if not migration.is_due:
        return
    name = cache_dir.name_of(point)
    try:
        failures = migration.run(name.__eq__, waits=True)
    except OSError as error:
        failures = dict.fromkeys((name, name + OFFLINE_SUFFIX), error)
    for own, failure in failures.items():
        if not migration.has_file_cache(own):
            continue
        source = shown(str(migration.source / own))
        if isinstance(failure, BlockingIOError):
            raise TideError(Code.BUSY, f"{source} is in use by another mount: stop that one first")
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"{source} cannot be moved to {shown(str(migration.target))} ({failure.strerror}):"
            f" remove the cause, or mount with -o cache_dir={os.path.dirname(source)}",
        )


class _Migration:
    """The move from one earlier directory to the state directory."""

    def __init__(self) -> None:
        self._real_source = real_path(cache_dir.earlier_directory())
        self.source = Path(reachable(self._real_source))
        self.target = Path(reachable(cache_dir.parent_directory(None)))
        self._staging = self.target / STAGING / cache_dir.link_name(self._real_source)
        self._copied = self._staging / "copied"

    @property
    def is_due(self) -> bool:
        """Whether anything may be left to do."""
        has_links = bool(self._links())
        is_interrupted = bool(entries_of(self._copied) or entries_of(self.source / MOVED))
        return self.source != self.target and (has_links or is_interrupted or bool(self._items()))

    @property
    def is_chosen(self) -> bool:
        """Whether ``-o cache_dir=`` has named the source. Such a mount must find its files."""
        link = Path(ELSEWHERE, cache_dir.link_name(self._real_source))
        return _exists(self.source / link) or _exists(self.target / link)

    def has_file_cache(self, name: str) -> bool:
        """Whether a file cache with this name has yet to arrive."""
        return any(_exists(top / name / IDENTITY) for top in (self.source, self._copied))

    def _links(self) -> list[Path]:
        links = self.source / ELSEWHERE
        return entries_of(links) if cache_dir.is_own(links) else []

    def _items(self) -> list[Path]:
        notes = [
            path for path in entries_of(self.source) if path.name.endswith(earlier_notes.SUFFIX)
        ]
        connections = filter(cache_dir.has_lost_changes, entries_of(self.source / CONNECTIONS))
        found = dict.fromkeys([*cache_dir.directories_in(self.source), *notes, *connections])
        return list(filter(cache_dir.is_own, found))

    def run(self, is_wanted: Callable[[str], bool], *, waits: bool) -> dict[str, OSError]:
        """Move the items of the mount points with the wanted ``name_of``. Returns why some have
        stayed, by their names. ``waits``: for a migration in another process."""
        failures = {}
        cache_dir.make_default()
        (self.target / STAGING).mkdir(mode=0o700, exist_ok=True)
        with _locked(self.target / STAGING, waits=waits):
            self._finish()
            self._move_links()
            for item in self._items():
                try:
                    if is_wanted(item.name.partition("+")[0]):
                        self._move(item)
                except OSError as error:
                    log.info("%s stays: %s", shown(str(item)), error.strerror)
                    failures[item.name] = error
                    self._finish()
        return failures

    def _move_links(self) -> None:
        for link in self._links():
            with suppress(OSError):
                cache_dir.register(os.readlink(link))
                _sync(self.target / ELSEWHERE)
                link.unlink()

    def _move(self, item: Path) -> None:
        name = item.relative_to(self.source)
        with ExitStack() as stack:
            with suppress(FileNotFoundError):  # only a file cache has a lock
                stack.enter_context(_locked(item / LOCK if _is_directory(item) else item))
            try:
                self._place(item, name)
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
                copy = self._staging / "copying" / _flat(name)
                copy.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                _copy(item, copy)
                _rename(copy, self._copied / copy.name)
                for directory in (self._staging.parent, self.target):
                    _sync(directory)
                _rename(item, self.source / MOVED / copy.name)
                self._finish()

    def _finish(self) -> None:
        """Take steps 3 and 4 of the committed moves, and discard the other copies."""
        for copy in entries_of(self._copied):
            name = Path(copy.name.replace(f"{CONNECTIONS}+", f"{CONNECTIONS}/", 1))
            is_committed = _exists(self.source / MOVED / copy.name)
            if is_committed or not _exists(self.source / name):
                self._place(copy, name)
            else:  # renamed first, so that a part of it never counts as a copy
                _rename(copy, self._staging / "copying" / copy.name)
        for remains in (self._staging, self.source / MOVED):
            shutil.rmtree(remains, ignore_errors=True)

    def _place(self, item: Path, name: Path) -> None:
        parent = self.target
        if _exists(parent / name):
            (parent / DUPLICATES).mkdir(mode=0o700, exist_ok=True)
            parent = Path(tempfile.mkdtemp(dir=parent / DUPLICATES))
            cache_dir.register(shown(str(parent)))
            name = Path(name.name)
        _rename(item, parent / name)


def _flat(name: Path) -> str:
    return "+".join(name.parts)


def _exists(path: Path) -> bool:
    return local_paths.exists(path, follow_symlinks=False)


def _is_directory(path: Path) -> bool:
    return stat.S_ISDIR(path.lstat().st_mode)


@contextmanager
def _locked(path: Path, *, waits: bool = False) -> Iterator[None]:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
        yield
    finally:
        os.close(descriptor)


def _rename(path: Path, new_path: Path) -> None:
    """Rename durably, into a directory that need not exist."""
    new_path.parent.mkdir(mode=0o700, exist_ok=True)
    path.rename(new_path)
    for directory in (new_path.parent, new_path.parent.parent, path.parent):
        _sync(directory)


def _copy(source: Path, copy: Path) -> None:
    """Copy a tree durably, with its holes and times."""
    mode = source.lstat().st_mode
    if stat.S_ISDIR(mode):
        copy.mkdir(mode=0o700)
        for entry in source.iterdir():
            _copy(entry, copy / entry.name)
    elif stat.S_ISREG(mode):
        _copy_data(source, copy)
    else:
        shutil.copy2(source, copy, follow_symlinks=False)
        return
    shutil.copystat(source, copy)
    _sync(copy)


def _copy_data(source: Path, copy: Path) -> None:
    with source.open("rb", 0) as old, copy.open("xb", 0) as new:
        new.truncate(os.fstat(old.fileno()).st_size)
        end = 0
        while (start := _next_data(old.fileno(), end)) is not None:
            end = os.lseek(old.fileno(), start, os.SEEK_HOLE)
            new.seek(start)
            while sent := os.sendfile(new.fileno(), old.fileno(), start, end - start):
                start += sent


def _next_data(descriptor: int, offset: int) -> int | None:
    try:
        return os.lseek(descriptor, offset, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:  # lseek(2): only a hole follows
            raise
        return None


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
