"""The connections of fsspec instances, which are shared within a process.

fsspec caches an instance for each thread (``fsspec.spec._Cached``), and a session for each would
multiply the client's caches by the size of a thread pool.
"""

import os
import weakref
from typing import Any, NamedTuple

from ....client.api.connection import sharing_lock
from ....client.api.errors import connection_errors
from ....client.api.file_system import FileSystem
from ..connect.connecting import connect

_OF_OTHER_FILE_SYSTEMS = frozenset(
    {"use_listings_cache", "listings_expiry_time", "max_paths", "asynchronous", "loop"}
)
"""Options that libraries pass to every file system. No listing is cached here."""


class StorageOptions(NamedTuple):
    """The storage options that determine a connection."""

    source: str
    volume: str | None
    consistency: str | None
    read_only: bool
    timeout: float | None
    connect_timeout: float
    client_host: str | None
    disk_cache: str | None
    disk_cache_size: int | str | None


_connections: weakref.WeakValueDictionary[StorageOptions, FileSystem] = (
    weakref.WeakValueDictionary()
)
_tokens: weakref.WeakKeyDictionary[FileSystem, object] = weakref.WeakKeyDictionary()


def check_known(others: dict[str, Any]) -> None:
    """Raise TypeError for an unknown option: a misspelt ``volume`` would select other files."""
    if unknown := sorted(set(others) - _OF_OTHER_FILE_SYSTEMS):
        known = ", ".join([*StorageOptions._fields, "token", "auto_mkdir"])
        raise TypeError(f"tidefs has no storage option {unknown[0]!r}; the options are: {known}")


@connection_errors()
def connection_for(options: StorageOptions, enrolment: str | None, token: str | None) -> FileSystem:
    """The shared connection. ``enrolment`` is a SOURCE with a token. Another token makes a new
    connection, because it may replace a revoked identity."""
    with sharing_lock():
        found = _connections.get(options)
        if (
            found
            and not found._is_closed
            and (enrolment, token) in ((None, None), _tokens.get(found))
        ):
            return found
        made = connect(
            enrolment or options.source,
            volume=options.volume,
            mode=options.consistency,
            read_only=options.read_only,
            timeout=options.timeout,
            connect_timeout=options.connect_timeout,
            token=token,
            host=options.client_host,
            disk_cache=options.disk_cache,
            disk_cache_size=options.disk_cache_size,
        )
        _connections[options] = made
        _tokens[made] = (enrolment, token)
    return made


def forget_connections() -> None:
    """Make later instances connect again. A connection ends with its last instance or file."""
    _connections.clear()


class WorkingDirectory:
    """A class attribute for fsspec's cache key, because a relative SOURCE depends on it."""

    def __get__(self, *_: object) -> str:
        try:
            return os.getcwd()
        except FileNotFoundError:
            return ""
