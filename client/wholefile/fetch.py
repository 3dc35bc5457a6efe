"""Finds the container for an open(2), or fetches the file.

The data of an interrupted fetch stays in the cache until its space is needed. The next fetch of the
same version transfers only the rest.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import NamedTuple
from weakref import WeakValueDictionary

import trio

from ...fs.errors import Code, TideError
from ..cache.intervals import Range
from ..file_io.file import File
from ..vfs.core import Core
from .container import Container
from .store import Containers
from .transfer import Transfers

log = logging.getLogger(__name__)

ATTEMPTS = 4
FREE_ATTEMPTS = 2
HOLD_UP_MS = 4_000


@contextmanager
def _held(file: File) -> Iterator[None]:
    """Delay recalls of a file, so that no other client changes it."""
    file.data.read_began()
    try:
        yield
    finally:
        file.data.read_ended()


class _Download(NamedTuple):
    """A container that is being fetched. ``identity``: the remote inode and its data version;
    after a conflict, a local inode number refers to another remote file.
    ``sums``: see ``Transfers.fetch``."""

    container: Container
    identity: tuple[int, int]
    sums: dict[Range, int]


class Fetcher:
    """Provides containers that already count as open."""

    def __init__(self, core: Core, containers: Containers, transfers: Transfers) -> None:
        self._containers = containers
        self._transfers = transfers
        self._attributes = core.metadata.attributes
        self._leases = core.leases
        self._writer = core.writer
        self._emulation = core.emulation
        self._in_progress: WeakValueDictionary[int, trio.Lock] = WeakValueDictionary()
        """One lock for each inode that is being fetched."""
        self._interrupted: dict[int, _Download] = {}

    def new(self, file: File) -> Container:
        """The container of an empty file."""
        container = self.blank(file)
        self._containers.prefer(container)
        return container

    def blank(self, file: File) -> Container:
        """An empty container, which is not the current one yet."""
        return self._containers.make(file.inode, self._version(file))

    def shared(self, file: File) -> Container | None:
        """The container that every change of the file must go through: the current one, if it has
        changes or other open files use it. The caller has the file open, without that container."""
        found = self.find(file)
        if found is None or found.changed:
            return found
        return found if found.openings and file.openings > 1 else None

    def find(self, file: File) -> Container | None:
        """The cached container for an open(2), if any: one with changes, or one of the current
        version. It does not count as open yet."""
        newest = self._containers.newest(file.inode)
        if newest is None or newest.changed:
            return newest
        is_right = newest.version == self._version(file) and (
            file.has_deferred or not file.modified
        )
        return newest if is_right and newest.verified else None

    def _version(self, file: File) -> int:
        """The data version that an open(2) gets now."""
        cached = self._attributes.peek(file.inode) if file.has_deferred else None
        return file.version if cached is None else cached.attributes.data_version

    async def open(self, file: File) -> Container:
        """Open the container of a file, fetching or verifying it if necessary."""
        with self._emulation.fetching(file.inode):
            return await self._open(file)

    async def _open(self, file: File) -> Container:
        async with self._in_progress.setdefault(file.inode, trio.Lock()):
            if file.modified:  # by appends
                await self._writer.write_back(file)
            attempt = 0
            while True:
                if (newest := self._current(file)) is not None:
                    self._containers.enter(newest)
                    is_intact = newest.verified or await self._containers.verify(newest)
                    if is_intact and self._containers.newest(file.inode) is newest:
                        return newest
                    self._containers.leave(newest)
                    continue
                made = await self._fetch(file, attempt)
                if made is not None:
                    return made
                attempt += 1

    def _current(self, file: File) -> Container | None:
        newest = self._containers.newest(file.inode)
        if newest is None or newest.changed or newest.version == self._version(file):
            return newest
        return None

    async def _fetch(self, file: File, attempt: int) -> Container | None:
        """Fetch one version of the file; None: check for a container again.

        A client in another mode may change the file constantly. Its recalls are then delayed for a
        while. BUSY if even that is not enough.
        """
        self._emulation.check_reachable(file.inode)  # chunk requests are retried for a long time
        await self._leases.hold(file)  # the data of a small file comes with the lease
        if self._current(file) is not None:
            return None
        if attempt == ATTEMPTS:
            log.warning("inode %d cannot be fetched: another client keeps changing it", file.inode)
            raise TideError(Code.BUSY, f"another client keeps changing inode {file.inode}")
        download = self._download(file)
        container = download.container
        holds = attempt == FREE_ATTEMPTS
        held = _held(file) if holds else nullcontext()
        try:
            with trio.move_on_after(HOLD_UP_MS / 1000 if holds else math.inf), held:
                checksum = await self._transfers.fetch(file, container, download.sums)
                if not holds:  # else no client could change it, and one may be waiting
                    await self._leases.hold(file)
                if file.version == container.version and self._current(file) is None:
                    self._containers.settle(container, file.version, checksum)
                    self._containers.prefer(container)
                    return container
        except BaseException:
            self._suspend(download)
            raise
        self._containers.drop(container)
        return None

    def _download(self, file: File) -> _Download:
        """The interrupted download of the file's current version, or a new one."""
        identity = self._emulation.to_remote(file.inode), file.version
        earlier = self._interrupted.pop(file.inode, None)
        if earlier is not None:
            earlier.container.on_deleted = None
            if earlier.identity == identity:
                self._containers.enter(earlier.container)
                return earlier
            self._containers.drop(earlier.container)
        return _Download(self._containers.make(file.inode, file.version), identity, {})

    def _suspend(self, download: _Download) -> None:
        container = download.container
        if not download.sums:
            self._containers.drop(container)
            return

        def evicted(_: object) -> None:
            del self._interrupted[container.inode]

        self._interrupted[container.inode] = download
        container.on_deleted = evicted
        self._containers.shelve(container)
