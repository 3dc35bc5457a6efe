"""Remembers which directories more than one client changes. Does no I/O: the caller passes the
time.

A client does not buffer exclusive creations there (`client/cache/shared_directories.py`). The table
is in the leader's memory only, so a change needs no further log entry.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple

from ...fs.limits import CHANGED_DIRECTORIES_MAX, SHARED_DIRECTORY_MS
from ..state.records import SessionRecord

_MS = 10**6


class ClientKey(NamedTuple):
    """Identifies a client across its sessions: by its mount point, or else by its process."""

    machine: int
    host: str
    mount: int
    pid: int


class _Changes(NamedTuple):
    """``other_ns``: the last change by any client except ``last``."""

    last: ClientKey
    last_ns: int
    other_ns: int | None


class DirectoryChangers:
    """The clients of the sessions, and the directories that they have changed last."""

    def __init__(self, capacity: int = CHANGED_DIRECTORIES_MAX) -> None:
        self._capacity = capacity
        self._clients: dict[int, ClientKey] = {}
        self._directories: OrderedDict[int, _Changes] = OrderedDict()

    def identify(self, record: SessionRecord, machine: int, mount: int) -> None:
        """Record the client of a session. ``mount``: see ``OpenSession``."""
        pid = 0 if mount else record.pid
        self._clients[record.session] = ClientKey(machine, record.host, mount, pid)

    def end(self, session: int) -> None:
        self._clients.pop(session, None)

    def changed(self, session: int, directories: Iterable[int], now_ns: int) -> None:
        """Record that a session has changed entries of these directories."""
        client = self._clients.get(session)
        if client is None:
            return
        for directory in directories:
            other_ns = self._other_ns(client, directory)
            self._directories[directory] = _Changes(client, now_ns, other_ns)
            self._directories.move_to_end(directory)
            if len(self._directories) > self._capacity:
                self._directories.popitem(last=False)

    def shared_ms(self, session: int, directory: int, now_ns: int) -> int:
        """How much longer a directory counts as shared for the client of a session."""
        other_ns = self._other_ns(self._clients.get(session), directory)
        return 0 if other_ns is None else max(0, SHARED_DIRECTORY_MS - (now_ns - other_ns) // _MS)

    def _other_ns(self, client: ClientKey | None, directory: int) -> int | None:
        changes = self._directories.get(directory)
        if changes is None:
            return None
        return changes.other_ns if changes.last == client else changes.last_ns
