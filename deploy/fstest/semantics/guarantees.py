"""The guarantees of each mode by topic, from which the expected outcomes follow. Does no I/O.

The sentences appear verbatim in docs/spec/, which a test checks. ``afs`` provides session
semantics (Howard et al. 1988), as does ``coda`` while connected (Kistler & Satyanarayanan 1992).
``strict`` provides linearizability (Herlihy & Wing 1990), which is stronger than sequential
consistency (Lamport 1979).
"""

from collections.abc import Mapping

from .model import Guarantee

UNCACHED = "uncached"
NFS = "nfs"
STRICT = "strict"
AFS = "afs"
CODA = "coda"
MODES = (UNCACHED, NFS, STRICT, AFS, CODA)

_EVERY_MODE = {
    "rename": "rename replaces its target atomically",
    "append": "appends from all mounts are atomic: none is lost or torn",
    "lock": "After a lock is acquired, read, stat and mappings show all earlier changes",
    "no lock": "a process that takes no lock reads and writes regardless of locks",
    "mmap": "Mapped pages are written back at msync, munmap or close, and then follow the rules"
    " for read and write",
    "failover": "Holders, waiters and their order survive a failover",
}

_RECALL = "the leader recalls a lease before any mount changes the inode"
_SESSION_SEMANTICS = (
    "an open file shows its contents at the open, plus later writes on the same mount"
)
_PUBLISH = "close(2) publishes the whole file atomically, and the last close wins"

SENTENCES: dict[str, dict[str, str]] = {
    UNCACHED: {
        **_EVERY_MODE,
        "names": "Every call queries the servers",
        "read": "a read returns the current data on the servers",
        "write": "every later read on an `uncached` mount returns the data",
        "writers": "writes are applied in the order in which they reach the primary replica",
        "close": "close(2) has nothing to flush",
    },
    NFS: {
        **_EVERY_MODE,
        "names": "Names and attributes are cached for 3 to 60 s",
        "own": "A mount sees its own changes immediately",
        "read": "read(2) returns data that is at least as new as the last open",
        "write": "write(2) returns when the data is in the mount's memory",
        "writers": "the last flush of each byte range wins",
        "close": "close(2) commits the data: every later open sees all of the data",
    },
    STRICT: {
        **_EVERY_MODE,
        "order": "all calls of all `strict` mounts have one order, which agrees with real time",
        "names": _RECALL,
        "read": "read(2) returns each 4 KiB page as it was at one instant during the call",
        "direct": "a read(2) of up to 1,020 KiB is atomic",
        "write": "every later read on a `strict` or `uncached` mount returns the data",
        "writers": "writes are applied in order, each one atomically",
    },
    AFS: {
        **_EVERY_MODE,
        "names": _RECALL,
        "own": _SESSION_SEMANTICS,
        "read": _SESSION_SEMANTICS,
        "write": _SESSION_SEMANTICS,
        "writers": _PUBLISH,
        "prompt append": "If a copy was only appended to, the new data is published after 50 ms",
        "close": _PUBLISH,
    },
}
SENTENCES[CODA] = {
    **SENTENCES[AFS],
    "cached": "The mount returns the last cached state",
    "missing": "An access to anything uncached fails immediately with ENONET",
    "both": "the first machine's version retains the name, and the second machine's version"
    " becomes a conflict copy",
    "merged": "Appends merge if the second machine wrote only with O_APPEND",
    "removal": "A write takes precedence over a removal",
    "locks": "Locks exclude only processes on this machine",
    "weak": "changes are sent after a delay of 30 s",
}
"""While connected, ``coda`` has the guarantees of ``afs``."""

MEANING: dict[str, str] = {
    UNCACHED: "A mount caches nothing: every call goes to the servers.",
    NFS: "Reads are cached for a limited time. An open after a close sees all writes.",
    STRICT: "Mounts cache under leases, which the servers recall before any change.",
    AFS: "An open file shows its contents as of the open. Closing it publishes its writes.",
    CODA: "Like afs; in addition, an offline mount continues to work with its cached files.",
}
"""One line for each mode."""


def guaranteed(**rows: tuple[str, str]) -> Mapping[str, Guarantee]:
    """Build the guarantees of a test from one row per mode: the allowed outcomes, separated by
    ``|``, and the topic. ``coda`` defaults to the row of ``afs``."""
    rows.setdefault(CODA, rows[AFS])
    assert set(rows) == set(MODES), rows
    return {mode: _guarantee(mode, *row) for mode, row in rows.items()}


def _guarantee(mode: str, outcomes: str, topic: str) -> Guarantee:
    names = frozenset(name.strip() for name in outcomes.split("|"))
    return Guarantee(names, SENTENCES[mode][topic])
