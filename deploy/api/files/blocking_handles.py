"""The blocking forms of locks, directory scans and watches."""

from __future__ import annotations

from collections import deque
from typing import Self

from .connection import Connection
from .listings import Scan
from .locks import AsyncLock
from .results import DirEntry
from .watching import AsyncWatch, Event


class Lock:
    """A lock that is held until ``release``, the end of ``with``, or the end of the connection,
    or until nothing refers to it. Every later lock has a higher fencing ``token``."""

    def __init__(self, connection: Connection, lock: AsyncLock) -> None:
        self.path = lock.path
        self.token = lock.token
        self._connection = connection
        self._lock = lock
        connection.resources.add(lock)

    def __repr__(self) -> str:
        return f"<tidefs.Lock {self.path!r} token={self.token}>"

    def check(self) -> None:
        """Ask the leader whether the lock is still held. Raises OSError (EIO) if it was lost."""
        self._connection.loop.run(self._lock.check)

    def release(self) -> None:
        """Release the lock. Raises OSError (EIO) if it was lost. In a child process, this leaves
        the lock to the parent."""
        if self._connection.is_usable:
            self._connection.loop.run(self._lock.aclose)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Entries:
    """An iterator over a directory. Like that of ``os.scandir`` it is a context manager, but it
    needs no closing."""

    def __init__(self, connection: Connection, scan: Scan) -> None:
        self._connection = connection
        self._scan = scan
        self._page: deque[DirEntry] = deque()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> DirEntry:
        if not self._page:
            self._page += self._connection.loop.run(self._scan.next_page)
        if not self._page:
            raise StopIteration
        return self._page.popleft()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class Watch:
    """An iterator over the changes in a directory, for one thread at a time. It needs no closing,
    and fetches events only while they are consumed."""

    def __init__(self, connection: Connection, watch: AsyncWatch) -> None:
        self.path = watch.path
        self._connection = connection
        self._watch = watch
        self._page: deque[Event] = deque()
        self._cursor = watch.cursor

    @property
    def cursor(self) -> str:
        """The position after all delivered events."""
        return self._cursor

    def read(self, timeout: float | None = None) -> list[Event]:
        """Wait for at least one event, and return those that are available. Returns no events after
        ``timeout`` seconds; 0 asks the leader once."""
        if not self._page:
            self._connection.loop.run(self._fill, timeout)
        events = list(self._page)
        self._page.clear()
        self._cursor = self._watch.cursor
        return events

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if not self._page:
            self._connection.loop.run(self._fill, None)
        event = self._page.popleft()
        self._cursor = event.cursor if self._page else self._watch.cursor
        return event

    async def _fill(self, timeout: float | None) -> None:
        """Store the events in the loop, so that Ctrl-C in the caller loses none."""
        self._page += await self._watch.read(timeout)
