"""Copies the unsent work of a cache into a directory, for ``tidefs salvage``.

The names are untrusted. No file is replaced, no symbolic link is followed, and nothing is written
outside the directory.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

from ....client.api.pieces import sparse_pieces, write_pieces
from ....client.cache_format import QUARANTINE
from ....client.coda.disconnected.conflicts import Action, Conflict
from ....client.coda.disconnected.inode_numbers import InodeNumbers
from ....client.coda.disconnected.wording import in_full
from ....client.coda.tree.records import LoggedChange, request_of
from ....client.coda.tree.tree import DEPTH_MAX
from ....client.mount.cache_contents import CacheContents, UnsentFile, UnsentReason
from ....client.mount.remembered import remembered_in
from ....client.salvage.file_format import SavedChange
from ....client.wholefile.checksums import SPARSE, StreamChecksum
from ....client.wholefile.container_files import copy_named
from ....fs.covered_directory import reachable, shown
from ....fs.escapes import on_one_line
from ....fs.ids import ROOT
from ....fs.messages.meta import MakeDirectory
from ....fs.replicated_limits import NAME_MAX_BYTES
from .lost_files import LostFile, lost_files
from .unsent_work import local_time, record_lines

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class ExportDirectory:
    """An existing directory. Paths are sequences of names; all methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path = os.path.realpath(path)

    def make_directory(self, names: Sequence[bytes]) -> None:
        """Create a directory with its parents."""
        with self._directory(names):
            pass

    @contextmanager
    def new_file(self, names: Sequence[bytes], mode: int = 0o600) -> Iterator[tuple[int, bytes]]:
        """Create a file, and yield its descriptor and path. A number is appended to a name that is
        taken. The file is on stable storage when the block ends."""
        with self._directory(names[:-1]) as (parent, path):
            for name in _candidates(names[-1]):
                with suppress(FileExistsError):
                    file = os.open(name, _NEW_FILE, mode, dir_fd=parent)
                    break
            try:
                yield file, path + name
                os.fsync(file)
                os.fsync(parent)
            finally:
                os.close(file)

    @contextmanager
    def _directory(self, names: Sequence[bytes]) -> Iterator[tuple[int, bytes]]:
        parent = os.open(self._path, _DIRECTORY)
        path = b""
        try:
            for wanted in names:
                child, name = _enter(parent, wanted)
                os.close(parent)
                parent = child
                path = path + name + b"/"
            yield parent, path
        finally:
            os.close(parent)


def _enter(parent: int, wanted: bytes) -> tuple[int, bytes]:
    """Open or create a subdirectory, under another name if a non-directory has the wanted one."""
    for name in _candidates(wanted):
        with suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=parent)
            os.fsync(parent)
        try:
            return os.open(name, _DIRECTORY, dir_fd=parent), name
        except OSError as error:
            if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                raise
    raise AssertionError("there is always another name")


def _candidates(name: bytes) -> Iterator[bytes]:
    """Yield a sanitised form of the name, then numbered variants of it."""
    name = name.replace(b"/", b"_").replace(b"\0", b"_")
    if name in (b"", b".", b".."):
        name = b"_" + name
    yield name[:NAME_MAX_BYTES]
    for number in count(2):
        suffix = b" (%d)" % number
        yield name[: NAME_MAX_BYTES - len(suffix)] + suffix


FILES = b"files"
UNNAMED = b"unnamed"
LIST = b"changes.txt"
FRAGMENTS = b"fragments"
SCANS_MAX = 5
"""A running mount renames its files, so the cache is rescanned for files that have vanished."""


class Export:
    """One export of a cache. ``problems``: the items that could not be exported, with reasons."""

    def __init__(self, directory: Path, destination: Path, report: Callable[[str], None]) -> None:
        """``report`` is called before each file."""
        self.files = 0
        self.fragments = 0
        """How many of the files are incomplete."""
        self.size_bytes = 0
        self.problems: list[str] = []
        self._scan(Path(reachable(str(directory))))
        self._numbers = InodeNumbers(self._contents.journal.tree.kv)
        self._directory = ExportDirectory(destination)
        self._report = report
        self._lines: list[str] = []
        self._done: set[UnsentFile] = set()
        self._containers = {
            change.container: change
            for saved in self._contents.batches
            for change in saved.batch.changes
            if change.container
        }
        volumes = remembered_in(directory).volumes
        roots = {volume.root: (os.fsencode(name),) for name, volume in volumes.items()}
        self._tops: dict[int, tuple[bytes, ...]] = {
            **(roots if len(roots) > 1 else dict.fromkeys(roots, ())),
            ROOT: (),
        }
        """The destination prefix of each mounted root: the volume name if there are several, else
        empty."""

    def run(self) -> None:
        """Export everything that is readable. OSError only if the list of changes cannot be
        written."""
        changes = [self._described(change) for change in self._contents.journal.changes]
        conflicts = [
            f"{conflict.kind} {conflict.path}: {conflict.detail}"
            for conflict in self._contents.journal.conflicts
        ]
        self._make_directories()
        self._copy_all()
        self._make_in_moved_volumes()
        for lost_file in lost_files(self._contents.batches):
            self._assemble(lost_file)
        sections = {
            "Problems": self.problems,
            "Exported files": self._lines,
            "Unsent changes, oldest first": changes,
            "Unresolved conflicts and refused changes": conflicts,
        }
        lines = [f"Unsent work in {shown(str(self._contents.directory))}"]
        for heading, rows in sections.items():
            lines += ["", f"{heading}:", *(f"  {row}" for row in rows)] if rows else []
        lines += record_lines(self._contents.record)
        with self._directory.new_file([LIST]) as (new, _), open(new, "wb", closefd=False) as file:
            file.write("".join(f"{on_one_line(line)}\n" for line in lines).encode())

    def _scan(self, directory: Path) -> CacheContents:
        self._contents: CacheContents = CacheContents(directory)
        conflicts = self._contents.journal.conflicts
        self._conflicts = {conflict.ours: conflict for conflict in reversed(conflicts)}
        return self._contents

    def _make_directories(self) -> None:
        for change in self._contents.journal.changes:
            known = self._contents.journal.tree.inode(change.made) if change.made else None
            if known and known.links and isinstance(request_of(change), MakeDirectory):
                names = self._names(change.made)
                try:
                    self._directory.make_directory(names)
                except OSError as error:
                    self.problems.append(f"{_shown(names)} cannot be created: {error.strerror}")

    def _make_in_moved_volumes(self) -> None:
        """Create the new directories and empty files of moved volumes."""
        for conflict in self._contents.journal.conflicts:
            if not conflict.moved_change or conflict.redo is None or conflict.ours:
                continue
            names = self._names_in_moved_volume(conflict)
            try:
                if conflict.redo.action == Action.MKDIR:
                    self._directory.make_directory(names)
                elif conflict.redo.action == Action.WRITE:
                    self._copy_one(UnsentFile(0, "", UnsentReason.CLOSED), names)
            except OSError as error:
                self.problems.append(f"{_shown(names)} cannot be created: {error.strerror}")

    def _names_in_moved_volume(self, conflict: Conflict) -> list[bytes]:
        assert conflict.entry is not None
        top = self._names(conflict.entry.directory)
        if top[0] == UNNAMED and conflict.path.startswith("/"):
            top = [FILES]
        return [*top, *conflict.entry.name.split(b"/")]

    def _assemble(self, file: LostFile) -> None:
        names = _saved_names(file.last)
        extent = "whole file"
        if not file.is_whole:
            names[0] = FRAGMENTS
            ranges = ", ".join(f"{start}-{end - 1}" for start, end in file.present)
            extent = f"only bytes {ranges} of {file.size or 'an unknown number'}"
        if file.is_damaged:
            self.problems.append(f"{_shown(names)}: some data was not saved, or is damaged")
        if not (file.present or file.is_whole):
            return
        self._report(_shown(names))
        try:
            with (
                self._directory.new_file(names) as (target, path),
                open(target, "wb", closefd=False) as new,
            ):
                file.write_to(new)
        except OSError as error:
            self.problems.append(f"{_shown(names)} is missing or incomplete: {error.strerror}")
            return
        self.files += 1
        if not file.is_whole:
            self.fragments += 1
        self.size_bytes += file.present.bytes
        self._lines.append(f"{_shown([path])}  ({extent})")

    def _copy_all(self) -> None:
        first = self._contents
        missing = {*first.missing, *self._copy(first.files)}
        for _ in range(SCANS_MAX - 1):
            if not missing:
                break
            again = self._scan(first.directory)
            files = [
                file for file in again.files if file.inode in missing and file not in self._done
            ]
            missing = {*missing.intersection(again.missing), *self._copy(files)}
        self.problems += self._contents.problems
        self.problems += [
            f"{_shown(self._names(inode))}: its content is not in the cache"
            for inode in sorted(missing)
        ]

    def _copy(self, files: Iterable[UnsentFile]) -> set[int]:
        """Copy files, and return the inodes of the files that have vanished."""
        vanished = set()
        for file in files:
            names = self._names_of(file)
            self._report(_shown(names))
            try:
                if not self._copy_one(file, names):
                    vanished.add(file.inode)
            except OSError as error:
                self.problems.append(
                    f"{_shown(names)} is missing or incomplete (from {file.source or 'the log'}):"
                    f" {error.strerror}"
                )
            self._done.add(file)
        return vanished

    def _copy_one(self, file: UnsentFile, names: list[bytes]) -> bool:
        """Copy one file. Returns False if the source does not exist."""
        known = self._contents.journal.tree.inode(file.inode) if file.inode else None
        conflict = self._conflict_of(file)
        redo = None if conflict is None else conflict.redo
        recorded = redo or known
        mode = 0o600 | (0 if recorded is None else recorded.mode & stat.S_IRWXU)
        with ExitStack() as stack:
            source = None
            if file.source:
                flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
                try:
                    source = os.open(self._contents.directory / file.source, flags)
                except FileNotFoundError:
                    return False
                stack.callback(os.close, source)
                if not stat.S_ISREG(os.fstat(source).st_mode):
                    raise OSError(0, "it is not a regular file")
            target, path = stack.enter_context(self._directory.new_file(names, mode))
            if source is not None:
                named = copy_named(file.source)
                checksum = StreamChecksum(is_sparse=named is None or named.checksum >= SPARSE)
                with (
                    open(source, "rb", 0, closefd=False) as old,
                    open(target, "wb", closefd=False) as new,
                ):
                    write_pieces(new, checksum.passing(sparse_pieces(old)), lambda _: None)
                if named and checksum.value() != named.checksum:
                    self.problems.append(
                        f"{_shown(names)} has a wrong checksum: it is damaged, or is being written"
                    )
                is_logged = known is not None and file.origin is UnsentReason.CLOSED
                mtime_ns = known.mtime_ns if known and is_logged else os.fstat(source).st_mtime_ns
                if redo is not None and redo.mtime_ns is not None:
                    mtime_ns = redo.mtime_ns
                os.utime(target, ns=(mtime_ns, mtime_ns))
            size_bytes = os.fstat(target).st_size
        self.files += 1
        self.size_bytes += size_bytes
        self._lines.append(f"{_shown([path])}  ({file.origin.value})")
        return True

    def _names_of(self, file: UnsentFile) -> list[bytes]:
        """Return the path components of a file in the destination."""
        if file.origin is not UnsentReason.ASIDE:
            return self._names(file.inode)
        if (saved := self._containers.get(file.source)) is not None and saved.names:
            return _saved_names(saved)
        own_name = [UNNAMED, os.fsencode(file.source.removeprefix(f"{QUARANTINE}/"))]
        conflict = self._conflict_of(file)
        tree = self._contents.journal.tree
        if not file.inode or conflict is None or conflict.path == "/":
            return own_name  # the inode number may belong to another cluster
        if conflict.moved_change:
            return self._names_in_moved_volume(conflict)
        names = self._names(file.inode)
        if conflict.entry is not None and not tree.names_of(file.inode):
            directory = self._numbers.to_local(conflict.entry.directory)
            names = [*self._names(directory), *conflict.entry.name.split(b"/")]
        if names[0] == UNNAMED and conflict.path.startswith("/"):
            return [FILES, *os.fsencode(conflict.path).split(b"/")[1:]]
        return names

    def _conflict_of(self, file: UnsentFile) -> Conflict | None:
        """Return the conflict whose local version is stored in a quarantined file."""
        return self._conflicts.get(file.source) if file.origin is UnsentReason.ASIDE else None

    def _names(self, inode: int) -> list[bytes]:
        """Return the path components of an inode, as exact bytes."""
        names: list[bytes] = []
        while inode not in self._tops:
            place = self._contents.journal.tree.entry(inode)
            if place is None or len(names) >= DEPTH_MAX:
                return [UNNAMED, b"inode-%d" % inode, *reversed(names)]
            inode, name = place
            names.append(name)
        return [FILES, *self._tops[inode], *reversed(names)]

    def _described(self, change: LoggedChange) -> str:
        tree = self._contents.journal.tree
        if len(self._tops) == 2:
            tree.mounted = next(iter(self._tops))
        return f"{local_time(change.time_ns)}  {in_full(tree, change)}"


def _saved_names(change: SavedChange) -> list[bytes]:
    """Return the path components of the file of a lost change in the destination."""
    return [*((UNNAMED, b"inode-%d" % change.top) if change.top else (FILES,)), *change.names]


def _shown(names: Iterable[bytes]) -> str:
    return b"/".join(names).decode(errors="backslashreplace")
