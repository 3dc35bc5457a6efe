"""Reads the journal and the containers of a cache, without a lock and without any change."""

import os
import re
from collections import defaultdict
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from ...fs import local_paths
from ...fs.attributes import Kind
from ...fs.errors import TideError
from ...fs.messages.meta import Publish
from ..cache_format import LOCAL_VERSIONS, QUARANTINE
from ..coda.disconnected.backlog import Backlog
from ..coda.disconnected.local import JOURNAL
from ..coda.disconnected.salvage import JournalImage, backlog_of
from ..coda.tree.records import request_of
from ..salvage.file_format import Batch, read_index
from ..salvage.record import RecordedChange, changes_of
from ..wholefile.cache_dir import LOST_PREFIX, OFFLINE_SUFFIX
from ..wholefile.container_files import DIRECTORY
from .left_journals import is_journal, read_left

_CONTAINER = re.compile(r"(kept\.|open\.)?([0-9a-f]+)\.([0-9a-f]+)\.(?:[0-9a-f]+\.)*([0-9a-f]+)")
_SET_ASIDE = re.compile(r"inode-(\d+)\.\d+")


class UnsentReason(Enum):
    """Why the contents of a file exist only in the cache."""

    OPEN = "written and not closed"
    CLOSED = "not sent"
    ASIDE = "refused or set aside"


class UnsentFile(NamedTuple):
    """One version of a file. ``source`` is its path in the cache, or empty for a new, empty file.
    ``inode`` is 0 for data that belongs to no file, such as a damaged journal."""

    inode: int
    source: str
    origin: UnsentReason


class SavedBatch(NamedTuple):
    """A file of lost changes, or a journal, whose pieces are in ``data``."""

    path: Path
    batch: Batch
    data_offset: int
    data: bytes | None = None


class _Container(NamedTuple):
    """One container file. Instances sort from oldest to newest."""

    is_open: bool
    version: int
    number: int
    path: str


class CacheContents:
    """The result of one scan of a cache. ``files`` has the newest version of each file first.
    ``missing`` has the inodes whose logged contents are not in the cache. ``problems`` describes
    what could not be read."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.problems: list[str] = []
        containers = self._containers()
        self.journal = self._journal()
        self.files: list[UnsentFile] = []
        self.missing: list[int] = []
        changes = self.journal.changes
        requests = map(request_of, changes)
        written = {request.inode for request in requests if isinstance(request, Publish)}
        created = {change.made for change in changes if change.made}
        for inode in sorted({*containers, *written, *created}):
            self._add(inode, containers[inode], inode in written, inode in created)
        self.batches: list[SavedBatch] = []
        if is_journal(directory):
            self._load_left_journal()
        for name in self._names(QUARANTINE):
            if (source := f"{QUARANTINE}/{name}").startswith(LOST_PREFIX) and self._load(source):
                continue
            found = _SET_ASIDE.fullmatch(name)
            inode = int(found[1]) if found else 0
            self.files.append(UnsentFile(inode, source, UnsentReason.ASIDE))

    @property
    def record(self) -> list[RecordedChange]:
        """The saved changes, oldest first."""
        return [change for saved in self.batches for change in changes_of(saved.path, saved.batch)]

    @property
    def backlog(self) -> Backlog:
        """The numbers of unsent changes and of conflicts in the journal."""
        return backlog_of(len(self.journal.changes), self.journal.conflicts)

    def path(self, inode: int) -> str:
        """The path of a file, for display; its inode number if the cache has no name for it."""
        tree = self.journal.tree
        return tree.path(inode) if tree.entry(inode) else f"inode {inode}"

    def _load_left_journal(self) -> None:
        try:
            left = read_left(self.directory)
        except (OSError, TideError) as error:
            cause = error.strerror if isinstance(error, OSError) else error.detail
            self.problems.append(f"a journal that cannot be read ({cause})")
            return
        if left is not None:
            self.batches.append(SavedBatch(self.directory, left.batch, 0, left.data))
            if left.is_damaged:
                self.problems.append("an incomplete or damaged entry in its journal")

    def _load(self, source: str) -> bool:
        """Add a batch. Returns whether it is readable."""
        path = self.directory / source
        try:
            self.batches.append(SavedBatch(path, *read_index(path)))
        except FileNotFoundError:  # its mount has withdrawn it
            return True
        except OSError as error:
            self.problems.append(f"{source} cannot be read: {error.strerror}")
        except TideError:
            self.problems.append(f"{source} is incomplete, damaged, or from a later release")
        else:
            return True
        return False

    def _add(self, inode: int, found: list[_Container], is_written: bool, is_new: bool) -> None:
        known = self.journal.tree.inode(inode)
        if known is not None and (not known.links or known.kind is not Kind.FILE):
            return
        found = sorted(found, reverse=True)
        files = [
            UnsentFile(inode, container.path, UnsentReason.OPEN)
            for container in found
            if container.is_open
        ]
        closed = next((container for container in found if not container.is_open), None)
        if closed is not None and (is_written or self._is_unsent(inode, closed.version)):
            files.append(UnsentFile(inode, closed.path, UnsentReason.CLOSED))
        if not files and known is not None and (is_written or is_new):
            if known.size:
                self.missing.append(inode)
            else:
                files.append(UnsentFile(inode, "", UnsentReason.CLOSED))
        self.files += files

    def _is_unsent(self, inode: int, version: int) -> bool:
        """Whether a container is unsent. Its name retains the local version for a while after
        sending."""
        return version > LOCAL_VERSIONS and not self.journal.tree.sent_as(inode, version)

    def _containers(self) -> dict[int, list[_Container]]:
        containers: dict[int, list[_Container]] = defaultdict(list)
        for name in self._names(DIRECTORY):
            if found := _CONTAINER.fullmatch(name):
                inode, version, number = (int(part, 16) for part in found.groups()[1:])
                path = f"{DIRECTORY}/{name}"
                containers[inode].append(_Container(bool(found[1]), version, number, path))
        return containers

    def _names(self, name: str) -> list[str]:
        try:
            return sorted(os.listdir(self.directory / name))
        except FileNotFoundError:
            return []
        except OSError as error:
            self.problems.append(f"{name}/ cannot be read: {error.strerror}")
            return []

    def _journal(self) -> JournalImage:
        try:
            image = JournalImage((self.directory / JOURNAL).read_bytes())
        except OSError as error:
            is_expected = self.directory.name.endswith(OFFLINE_SUFFIX) and local_paths.exists(
                self.directory / DIRECTORY
            )
            if is_expected or not isinstance(error, FileNotFoundError):
                self.problems.append(f"the journal cannot be read: {error.strerror}")
            return JournalImage(b"")
        if image.is_damaged:
            self.problems.append("part of the journal is damaged, or is from a later release")
        return image
