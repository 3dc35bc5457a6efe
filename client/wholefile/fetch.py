"""Finds the container for an open(2), or fetches the file.

The data of an interrupted fetch stays in the cache until its space is needed. The next fetch of the
same version transfers only the rest.
"""

from __future__ import annotations

import math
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

FREE_ATTEMPTS = 2
HOLD_UP_MS = 4_000


class _Held:
    """Delays recalls of a file if ``holds``, so that no other client changes it."""

    def __init__(self, file: File, holds: bool) -> None:
        self._file = file
        self._holds = holds

    def __enter__(self) -> None:
        if self._holds:
            self._file.data.read_began()

    def __exit__(self, *_: object) -> None:
        if self._holds:
            self._file.data.read_ended()


class _Download(NamedTuple):
    """A container that is being fetched. ``identity``: the data version, size and mtime of the
    file; after a conflict an inode number refers to another file, whose versions count from 1
    again. ``sums``: see ``Transfers.fetch``."""

    container: Container
    identity: tuple[int, int, int]
    sums: dict[Range, int]


class Fetcher:
    """Provides containers that already count as open."""

    def __init__(self, core: Core, containers: Containers, transfers: Transfers) -> None:
        self._containers = containers
        self._transfers = transfers
        self._clock = core.clock
        self._attributes = core.metadata.attributes
        self._leases = core.leases
        self._writer = core.writer
        self._local = core.local
        self._in_progress: WeakValueDictionary[int, trio.Lock] = WeakValueDictionary()
        """One lock for each inode that is being fetched."""
        self._interrupted: dict[int, _Download] = {}

    def new(self, file: File) -> Container:
        """An empty container."""
        container = self._containers.make(file.inode, self._version(file))
        self._containers.prefer(container)
        return container

    def emptied(self, file: File) -> Container:
        """The container for an open(2) with O_TRUNC: nothing is fetched. The file's times change
        even if it was empty (open(3p))."""
        newest = self._containers.newest(file.inode)
        if newest is not None and newest.changed:
            self._containers.enter(newest)
        else:
            newest = self.new(file)
        newest.truncate(0, self._clock.wall_ns())
        return newest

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
        """Open the container of a file, fetching or verifying it if necessary. In mode ``coda``,
        NOT_CACHED if no metaserver or chunkserver is reachable."""
        if self._local is None:
            return await self._open(file)
        try:
            with self._local.needs_servers(f"inode {file.inode}"):
                return await self._open(file)
        except TideError as error:
            if error.code not in (Code.TIMED_OUT, Code.UNAVAILABLE):
                raise
            raise TideError(Code.NOT_CACHED, str(error)) from error

    async def _open(self, file: File) -> Container:
        async with self._in_progress.setdefault(file.inode, trio.Lock()):
            if file.modified:  # by appends
                await self._writer.write_back(file)
            attempt = 0
            while True:
                newest = self._containers.newest(file.inode)
                if newest is not None and (newest.changed or newest.version == file.version):
                    self._containers.enter(newest)
                    if newest.verified or await self._containers.verify(newest):
                        return newest
                    self._containers.leave(newest)
                    continue
                made = await self._fetch(file, attempt)
                if made is not None:
                    return made
                attempt += 1

    async def _fetch(self, file: File, attempt: int) -> Container | None:
        """Fetch one version of the file; None: check for a container again.

        A client in another mode may change the file constantly. Its recalls are then delayed for a
        while. If even that is not enough, the data mixes several versions, and is used only for
        this open(2).
        """
        if self._local is not None:  # requests to chunkservers are retried for a long time
            self._local.check_reachable(f"inode {file.inode}")
        await self._leases.hold(file)  # the data of a small file comes with the lease
        newest = self._containers.newest(file.inode)
        if newest is not None and newest.version == file.version:
            return None
        download = self._download(file)
        container = download.container
        holds = attempt == FREE_ATTEMPTS
        try:
            with trio.move_on_after(HOLD_UP_MS / 1000 if holds else math.inf), _Held(file, holds):
                checksum = await self._transfers.fetch(file, container, download.sums)
                if not holds:  # else no client could change it, and one may be waiting
                    await self._leases.hold(file)
                if file.version == container.version:
                    self._containers.settle(container, file.version, checksum)
                    self._containers.prefer(container)
                    return container
        except BaseException:
            self._suspend(download)
            raise
        if attempt > FREE_ATTEMPTS:
            self._containers.use_once(container)
            return container
        self._containers.drop(container)
        return None

    def _download(self, file: File) -> _Download:
        """The interrupted download of the file's current version, or a new one."""
        identity = file.version, file.server_size, file.server_mtime_ns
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
