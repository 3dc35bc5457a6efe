"""Recognises the lock by which a process announces that it uses a file as shared memory.

Such a process holds a shared lock on one byte, its *presence lock*, while it has the file mapped.
The first process takes that byte exclusively, initialises the memory, and downgrades. A later one
that finds the shared lock trusts the memory, which is wrong on another machine. So a presence lock
*confines* the range locks of its file to one session (`wait_queue.py`).

A mount reports a presence lock if it sees the mapping at the downgrade (``SetLock.is_mapped``).
That is too late for SQLite, which maps the file after the downgrade. It does not suffice for LMDB:
a second process may be in the queue by then, and has mapped nothing. So their files are also
recognised by the names and bytes that their formats fix.
"""

from typing import NamedTuple

from ....fs.messages.locks import LockKind, SetLock
from ..tables.catalog import Tables


class _Convention(NamedTuple):
    """``byte``: of the presence lock. ``data``: the endings that replace ``ending`` in the names of
    the files that the memory describes, in the order in which they must reach the servers."""

    ending: bytes
    byte: int
    data: tuple[bytes, ...]
    is_whole_name: bool = False


# The results of log entries depend on this table, so a change needs a new cluster version.
_CONVENTIONS = (
    # SQLite: UNIX_SHM_DMS, ``unixOpenSharedMemory`` and ``unixLockSharedMemory`` in os_unix.c
    _Convention(b"-shm", 128, (b"-wal", b"")),
    # LMDB: ``mdb_env_excl_lock`` and ``mdb_env_share_locks`` in mdb.c; "-lock" with MDB_NOSUBDIR
    _Convention(b"lock.mdb", 0, (b"data.mdb",), is_whole_name=True),
    _Convention(b"-lock", 0, (b"",)),
)


def files_of_database(tables: Tables, request: SetLock) -> list[int] | None:
    """The other files of the database whose presence lock is requested. None: the name of the file
    does not make this request one for a presence lock."""
    if request.kind is not LockKind.RANGE or request.exclusive or request.end != request.start + 1:
        return None
    for ending, byte, data, is_whole_name in _CONVENTIONS:
        if byte != request.start:
            continue
        link = next(tables.back_references.of(request.inode), None)
        if link is not None and (
            link.name == ending if is_whole_name else link.name.endswith(ending)
        ):
            stem = link.name.removesuffix(ending)
            found = (tables.names.resolve(link.directory, stem + other) for other in data)
            return list(filter(None, found))
    return None
