"""``put`` and ``copy`` outside a transaction: small files are stored together."""

import os
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from fsspec.implementations.local import LocalFileSystem

from ....client.api.collecting import CollectedFiles, FilesAhead, small_contents
from ....client.api.paths import AnyPath
from ....client.api.results import identity_of
from ....fs import local_paths
from ....fs.snapshot_inodes import is_in_snapshot


def put_all(fs: Any, sources: Sequence[str], targets: Sequence[str], callback: Any) -> None:
    """Like ``put_file`` for each pair. If a file raises OSError, all earlier ones are stored."""
    collected = CollectedFiles()
    store = partial(collected.store, fs.connection)
    directories = _Directories(fs, collected, store)
    callback.set_size(len(targets))
    for source, target in callback.wrap(zip(sources, targets, strict=False)):
        with callback.branched(source, target) as child:
            path = fs._path(target)
            local = LocalFileSystem._strip_protocol(source)
            is_directory, data = False, None
            with suppress(OSError):  # ``put_file`` raises it in its turn
                is_directory, data = local_paths.is_directory(local), _small(local)
            if is_directory and directories.provide(path):
                continue
            if data is None or not directories.provide(os.path.dirname(path)):
                store()
                fs.put_file(source, target, callback=child)
                continue
            child.set_size(len(data))
            if collected.add(path, data):
                store()
            child.relative_update(len(data))
    store()


def copy_all(
    fs: Any,
    sources: Sequence[str],
    targets: Sequence[str],
    copy_one: Callable[[str, str], None],
    ignored: tuple[type[OSError], ...],
) -> None:
    """Like ``copy_one`` for each pair. If a file raises OSError, all earlier ones are stored."""
    collected = CollectedFiles()
    # A source that is also a target may be overwritten before its turn.
    ahead = FilesAhead(fs.connection, sources if set(sources).isdisjoint(targets) else [])

    def store() -> None:
        while collected.files:  # a failed store drops its file, and retains the later ones
            with suppress(*ignored):
                collected.store(fs.connection)

    directories = _Directories(fs, collected, store)
    for source, target in zip(sources, targets, strict=False):
        whole = ahead.take(source)
        if ahead.is_directory(source) and directories.provide(target):
            continue
        # ``copy_one`` shares the chunks of a file in a snapshot.
        is_from_snapshot = whole and is_in_snapshot(identity_of(whole.stat, "")[1])
        if not whole or is_from_snapshot or not directories.provide(os.path.dirname(target)):
            store()
            with suppress(*ignored):
                copy_one(source, target)
        elif collected.add(target, whole.data):
            store()
    store()


class _Directories:
    """The target directories of a copy. A copy ends at its first error, so a collected file that
    may collide with another entry is stored before a later directory is created."""

    def __init__(self, fs: Any, collected: CollectedFiles, store: Callable[[], None]) -> None:
        self._fs, self._collected, self._store = fs, collected, store
        self._known: set[str] = set()
        self._created: set[str] = set()

    def provide(self, path: str) -> bool:
        """Create a directory if it is missing. After False, the copy of a single path reports
        the error."""
        if path in self._known:
            return True
        if path in self._collected.files:
            return False
        parent = os.path.dirname(path)
        try:
            exists = parent not in self._created and self._fs.isdir(path)
        except OSError:
            return False
        if not exists:
            if parent not in self._known or any(map(self._may_collide, self._collected.files)):
                self._store()
            try:
                self._fs.makedirs(path, exist_ok=True)
            except OSError:
                return False
            self._created.add(path)
        self._known.add(path)
        return True

    def _may_collide(self, file: AnyPath) -> bool:
        return file in self._known or os.path.dirname(file) not in self._created


def _small(path: str) -> bytes | None:
    if not stat.S_ISREG(os.stat(path).st_mode):
        return None
    with open(path, "rb", 0) as file:
        return small_contents(file)
