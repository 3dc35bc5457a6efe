"""Finds this user's caches, and reports which of them hold unsent work or conflicts.

A cache is read without a lock and without changing anything. It may be in use, damaged, or from an
earlier release (docs/spec/formats.md has its layout).
"""

import os
import shlex
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from ...fs.covered_directory import reachable, shown
from ...fs.imports import on_demand
from ...fs.process.identity import LOCK
from ...fs.process.quantities import format_duration
from ..cache_format import QUARANTINE
from ..coda.disconnected.backlog import Backlog
from ..fuse.mountinfo import mount_at
from ..journal.directory import JOURNALS
from ..salvage.changes import Outcome
from ..salvage.record import REMEDIES, RecordedChange, by_outcome, counted, first_names
from ..wholefile.cache_dir import (
    CONNECTIONS,
    IDENTITY,
    OFFLINE_SUFFIX,
    all_directories,
    directories_in,
    parent_directory,
)
from .remembered import remembered_in

if TYPE_CHECKING:
    from . import cache_contents, left_journals
else:
    cache_contents = on_demand(".cache_contents", __package__)
    left_journals = on_demand(".left_journals", __package__)


class Cache(NamedTuple):
    """One cache directory, or a journal that a mount has left. ``kept_names`` has the quarantined
    files in ``aside/``. ``problems`` describes what could not be read."""

    directory: Path
    point: str
    cluster: str
    is_mounted: bool
    backlog: Backlog = Backlog()
    paths: tuple[str, ...] = ()
    """The files with unsent contents. Only a ``coda`` cache has their names."""
    kept_names: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    record: tuple[RecordedChange, ...] = ()

    @property
    def is_journal(self) -> bool:
        return self.directory.parent.name == JOURNALS

    @property
    def losses(self) -> list[RecordedChange]:
        """The lost changes, apart from those in ``kept``."""
        lost = (change for change in self.record if change.outcome is Outcome.LOST)
        return [change for change in lost if not change.saved.container]

    @property
    def other_outcomes(self) -> dict[Outcome, list[RecordedChange]]:
        """The changes that are neither lost nor in a journal."""
        changes = () if self.is_journal else self.record
        return by_outcome(change for change in changes if change.outcome is not Outcome.LOST)

    @property
    def kept(self) -> int:
        return len(self.kept_names)

    @property
    def files(self) -> int:
        return len(self.paths)

    @property
    def has_discardable(self) -> bool:
        """Whether the quarantine has files that no mount needs. In mode ``coda`` they belong to
        conflicts instead."""
        if self.is_journal:
            return self.needs_attention
        has_changes = any(change.outcome is not Outcome.WAITING for change in self.record)
        return bool(has_changes or self.kept) and not self.directory.name.endswith(OFFLINE_SUFFIX)

    @property
    def has_unsent(self) -> bool:
        """Whether the cache has work that the servers lack."""
        return bool(self.backlog.changes or self.backlog.refused or self.files)

    @property
    def needs_attention(self) -> bool:
        """Whether there is anything to send, resolve or inspect."""
        return bool(self.phrases)

    @property
    def phrases(self) -> list[str]:
        """Phrases that describe the contents of the cache."""
        return [*self._work_phrases, *map(describe_changes, self.other_outcomes.values())]

    @property
    def has_work(self) -> bool:
        """Whether the removal of the cache would destroy more than a report."""
        return bool(self._work_phrases) or Outcome.WAITING in self.other_outcomes

    @property
    def _work_phrases(self) -> list[str]:
        phrases = describe_backlog(self.backlog)
        if self.is_journal and self.record:
            age_ms = left_journals.age_ms(self.record[0].batch)
            phrases.append(
                f"{describe_changes(list(self.record))} in its journal for cluster {self.cluster},"
                f" from {format_duration(age_ms)} ago"
            )
        if self.files and not self.backlog.changes:
            phrases.append(f"{_count(self.files, 'unsent file')} ({first_names(self.paths)})")
        if losses := self.losses:
            phrases.append(describe_changes(losses))
        if self.kept:
            names = first_names(change.path for change in self.record if change.saved.container)
            phrases.append(
                f"{_count(self.kept, 'file')} kept in {QUARANTINE}/{f' ({names})' if names else ''}"
            )
        return [*phrases, *self.problems]

    @property
    def notices(self) -> list[str]:
        """Messages that describe the contents of the cache, each with its remedies."""
        mount = "the mount" if self.is_mounted else "an earlier mount"
        subject = f"{mount} on {self.point}" if self.point else "a program that used the Python API"
        if self.is_journal and not self.point:
            subject = mount
        lines = [
            f"{subject} has {describe_changes(changes)}: {REMEDIES[outcome]}"
            for outcome, changes in self.other_outcomes.items()
        ]
        if phrases := self._work_phrases:  # last, because its remedy discards the others too
            lines.append(f"{subject} has {', '.join(phrases)}: {', or '.join(self._remedies)}")
        elif self.has_discardable:
            directory = shlex.quote(str(self.directory))
            lines.append(
                f"`tidefs salvage {directory}` has the details, and"
                f" `tidefs salvage --discard {directory}` clears this report"
            )
        return lines

    @property
    def _remedies(self) -> list[str]:
        point = shlex.quote(self.point)
        directory = shlex.quote(str(self.directory))
        if self.is_journal:
            return [
                f"mount the same file system again{self._journal_options}",
                f"export the files with `tidefs salvage {directory} DESTINATION`",
            ]
        remedies = []
        if self.is_mounted and self.backlog.changes:
            remedies.append(f"run `tidefs reconnect {point}`")
        elif self.is_mounted and self.backlog.conflicts:
            remedies.append(f"see `tidefs conflicts list {point}`")
        elif self.point and not self.is_mounted and (any(self.backlog) or self.files):
            options = f"--mode {'coda' if self.directory.name.endswith(OFFLINE_SUFFIX) else 'afs'}"
            if str(self.directory.parent) != parent_directory(None):
                options += f" -o cache_dir={shlex.quote(str(self.directory.parent))}"
            remedies.append(f"mount the same file system there with {options}")
        if self.has_unsent or self.losses or self.kept or self.problems:
            remedies.append(f"export the files with `tidefs salvage {directory} DESTINATION`")
        if self.has_discardable:
            remedies[-1] += f", then run `tidefs salvage --discard {directory}`"
        return remedies

    @property
    def _journal_options(self) -> str:
        """What a mount needs to find the journal."""
        parent = self.directory.parent.parent
        options = ""
        if OFFLINE_SUFFIX in parent.name:
            options = " there with --mode coda"
            parent = parent.parent
        if str(parent) != parent_directory(None):
            options = f"{options or ' with'} -o cache_dir={shlex.quote(str(parent))}"
        return options


def describe_changes(changes: list[RecordedChange]) -> str:
    """A phrase for recorded changes with the same outcome."""
    subjects = first_names(change.subject for change in changes)
    return f"{counted(changes[0].outcome, len(changes))} ({subjects})"


def describe_backlog(backlog: Backlog) -> list[str]:
    """A phrase for each count that is not zero."""
    counts = {
        "unsent change": backlog.changes,
        "unresolved conflict": backlog.conflicts - backlog.refused,
        "refused change": backlog.refused,
    }
    return [_count(number, noun) for noun, number in counts.items() if number]


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' if number != 1 else ''}"


def all_sources(directory: str | None = None) -> list[Path]:
    """The cache directories and the journals of this user. See ``all_directories``."""
    return [*all_directories(directory), *left_journals.all_journal_paths(directory)]


def sources_in(parent: Path) -> list[Path]:
    """The cache directories and the journals in one directory."""
    return [*directories_in(parent), *left_journals.journals_below(parent)]


def survey(
    directories: Iterable[Path] | None = None, *, reads_mounted: bool = False
) -> list[Cache]:
    """Scan the caches in ``directories``, or all of this user's caches if None. Unless
    ``reads_mounted`` is set, the counts of a mounted ``coda`` cache are zero: querying its mount is
    faster than reading its journal."""
    locked = _locked_inodes()
    caches = [
        _identify(Path(reachable(str(directory))), locked)
        for directory in (all_sources() if directories is None else directories)
        if directory.parent.name != JOURNALS or left_journals.lock_inode(directory) not in locked
    ]

    def is_skipped(cache: Cache) -> bool:
        if cache.is_journal:
            return False
        has_journal = cache.directory.name.endswith(OFFLINE_SUFFIX)
        if cache.is_mounted and not reads_mounted:
            return has_journal or not _has_retained(cache.directory)
        return _ended_clean(cache.directory)

    caches = [cache if is_skipped(cache) else _read(cache) for cache in caches]
    return [cache._replace(directory=Path(shown(str(cache.directory)))) for cache in caches]


def _identify(directory: Path, locked: set[int]) -> Cache:
    if directory.parent.name == JOURNALS:
        return Cache(directory, "", "", is_mounted=False)
    point = remembered_in(directory).point or unquote(directory.name.partition("+")[0])
    if directory.parent.name == CONNECTIONS:
        point = ""
    cluster = ""
    is_locked = False
    with suppress(OSError):
        cluster = (directory / IDENTITY).read_text(errors="replace").partition("\n")[2].strip()
    with suppress(OSError):
        is_locked = (directory / LOCK).stat().st_ino in locked
    return Cache(directory, point, cluster, is_locked and mount_at(point) is not None)


def _locked_inodes() -> set[int]:
    """The inode numbers in /proc/locks (proc(5)). Probing a lock would make a starting mount
    fail."""
    try:
        fields = Path("/proc/locks").read_text().split()
    except OSError:
        return set()
    return {int(field.rpartition(":")[2]) for field in fields if field.count(":") == 2}


def _ended_clean(directory: Path) -> bool:
    """Whether the last mount left nothing, so that the journal need not be read."""
    before = remembered_in(directory)
    return (before.kept_changes, before.conflicts) == (0, 0) and not _has_retained(directory)


def _has_retained(directory: Path) -> bool:
    patterns = (f"{QUARANTINE}/*", "c/kept.*", "c/open.*")
    return any(next(directory.glob(pattern), None) for pattern in patterns)


def _read(cache: Cache) -> Cache:
    contents = cache_contents.CacheContents(cache.directory)
    aside = (file for file in contents.files if file.origin is cache_contents.UnsentReason.ASIDE)
    kept = tuple(os.path.basename(file.source) for file in aside)
    files = {
        file.inode
        for file in contents.files
        if file.origin is not cache_contents.UnsentReason.ASIDE
    }
    paths = tuple(sorted(map(contents.path, files)))
    problems = tuple(contents.problems)
    if batches := [saved.batch for saved in contents.batches]:
        point = os.fsdecode(batches[-1].point)
        mount = (
            None if files or cache.is_journal else mount_at(point)
        )  # only a file cache is locked by its mount
        cache = cache._replace(
            point=point,
            cluster=cache.cluster or batches[-1].cluster,
            is_mounted=cache.is_mounted or (mount is not None and mount.is_tidefs),
            record=tuple(contents.record),
        )
    return cache._replace(backlog=contents.backlog, paths=paths, kept_names=kept, problems=problems)
