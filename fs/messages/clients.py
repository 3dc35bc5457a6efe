"""Requests about client sessions, from commands to the leader (method numbers 0x0c1., 0x0cc.)."""

from .base import Done, Message, Request, method

CLIENTS_LISTED_MAX = 200
"""The most sessions in one reply, which then fits a frame and takes a few milliseconds to build."""


class ClientSession(Message):
    """One session as the leader sees it.

    ``access``: the name that `tidefs access add` gave its machine; empty: none, or not known.
    ``address`` is empty while the session has no connection. ``idle_ms``: since its last keepalive
    or change, or since this leader was elected. ``caches``: it accepts leases on inodes. ``locks``:
    held and waiting ones. ``ending``: it is refused, and ends within ``lease_left_ms``.

    ``silent``: its lease has ended, and it ends within ``lease_left_ms`` unless its client returns.
    ``held_bytes``: the data of the deleted files that only silent sessions have open.
    ``protected_ms``: how much longer readers cannot revoke its locks.
    """

    session: int
    host: str
    pid: int
    access: str
    address: str
    caches: bool
    age_ms: int
    idle_ms: int
    leases: int
    locks: int
    open_files: int
    ending: bool
    lease_left_ms: int
    silent: bool = False
    held_bytes: int = 0
    protected_ms: int = 0
    release: str = ""  # empty: not known to this leader


class ClientSessions(Message):
    """Sessions in the order of their ids. ``end``: no more follow."""

    sessions: list[ClientSession]
    end: bool


@method(0x0C10)
class ListClients(Request[ClientSessions]):
    """The sessions with ids above ``after``: at most ``count``, and CLIENTS_LISTED_MAX."""

    after: int
    count: int


class FileClient(Message):
    """A session that caches an inode or has it open. ``recalled``: its lease is being recalled."""

    session: int
    host: str
    pid: int
    has_lease: bool
    has_write_lease: bool
    recalled: bool
    is_open: bool


class FileClients(Message):
    """Sessions in the order of their ids. ``end``: no more follow."""

    clients: list[FileClient]
    end: bool


@method(0x0CC0)
class ListFileClients(Request[FileClients]):
    """The sessions with ids above ``after`` that use the entry ``name`` of the directory ``inode``,
    or with an empty name ``inode`` itself: at most CLIENTS_LISTED_MAX. Unlike a ``Lookup``, the
    request recalls no write lease. A name that the leader does not know has no clients."""

    inode: int
    name: bytes
    after: int


@method(0x0C11)
class EvictClient(Request[Done]):
    """Refuse all further requests of a session, and close its connection. The session ends when its
    client abandons it, or when its session lease expires. An ended session is not an error.

    Only this leader knows of the eviction: repeat the request until ``ListClients`` omits the
    session.
    """

    session: int
