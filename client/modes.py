"""The table of caching modes: how long caches are valid, and when writes are committed.

A mode is one row. The caches and the vfs use its fields and never its name, so a new mode is a new
row and not a new code path. `docs/semantics.md` describes the guarantees of each.
"""

from enum import Enum
from typing import NamedTuple

from ..fs.errors import Code, TideError
from ..fs.limits import NFS_TRUST_MAX_MS, NFS_TRUST_MIN_MS


class Ground(Enum):
    """Why something cached is valid."""

    NEVER = "never"
    UNTIL = "until a time"
    LEASED = "until recalled, and while the session lives"


class Trust(NamedTuple):
    """A ground, and for UNTIL its bounds. Between them an entry is valid for as long as the inode
    was unchanged before: a file that changed recently will probably change soon (RFC 1813 section
    4.13).
    """

    ground: Ground
    min_ms: int = 0
    max_ms: int = 0

    def for_age(self, unchanged_ms: int) -> int:
        """For how long an inode is cached that has been unchanged for ``unchanged_ms``, which may
        be negative."""
        if self.ground is not Ground.UNTIL:
            return 0
        return min(max(unchanged_ms, self.min_ms), self.max_ms)


class Mode(NamedTuple):
    """One row."""

    name: str
    model: str
    fresh: str
    """For people: when the latest state is seen."""
    attributes: Trust
    entries: Trust
    """For names, existing or not, as long as the attributes of their directory are valid."""
    cache_data: bool
    """Bytes are cached until an open, or newer attributes, show another data version."""
    keep_kernel_cache: bool
    """The kernel may keep its pages at an open if the data version is the same."""
    direct_io: bool
    """The kernel caches no pages, so every read(2) and write(2) comes here."""
    write_through: bool
    """A write is committed before it returns; else at close or fsync, or when much is dirty."""
    leases: bool = False
    """The servers promise attributes, names and bytes, and recall a promise before they change.
    Each read(2) returns one promised version, and each write(2) needs an exclusive promise."""
    write_back: bool = False
    """Inodes that this mount holds exclusively are changed here first, and on the servers soon
    after."""
    sessions: bool = False
    """An open file is a copy of the whole file on this machine's disk; a close publishes its
    changes."""
    disconnects: bool = False
    """While no server can be reached, this machine answers with what it knows, and keeps changes
    until the servers are back."""


_NFS_TRUST = Trust(Ground.UNTIL, NFS_TRUST_MIN_MS, NFS_TRUST_MAX_MS)

MODES: dict[str, Mode] = {
    mode.name: mode
    for mode in (
        Mode(
            name="uncached",
            model="remote access",
            fresh="always: each call asks the servers",
            attributes=Trust(Ground.NEVER),
            entries=Trust(Ground.NEVER),
            cache_data=False,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=True,
        ),
        Mode(
            name="nfs",
            model="remote access, cached",
            fresh="open(2), which asks the server; stat(2) within seconds, at the latest after 60",
            attributes=_NFS_TRUST,
            entries=_NFS_TRUST,
            cache_data=True,
            keep_kernel_cache=True,
            direct_io=False,
            write_through=False,
        ),
        Mode(
            name="strict",
            model="sequential",
            fresh="always: nothing changes before what is believed here is recalled",
            attributes=Trust(Ground.LEASED),
            entries=Trust(Ground.LEASED),
            cache_data=True,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=True,
            leases=True,
            write_back=True,
        ),
        Mode(
            name="afs",
            model="sessions",
            fresh="open(2): nothing changes before what is believed here is recalled",
            attributes=Trust(Ground.LEASED),
            entries=Trust(Ground.LEASED),
            cache_data=True,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=False,
            leases=True,
            write_back=True,
            sessions=True,
        ),
        Mode(
            name="coda",
            model="sessions, also without servers",
            fresh="open(2), as afs; without servers: what this machine had last",
            attributes=Trust(Ground.LEASED),
            entries=Trust(Ground.LEASED),
            cache_data=True,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=False,
            leases=True,
            write_back=True,
            sessions=True,
            disconnects=True,
        ),
    )
}

DEFAULT_MODE = "strict"


def mode_named(name: str) -> Mode:
    """The row called ``name``; INVALID lists the names there are."""
    mode = MODES.get(name)
    if mode is None:
        raise TideError(Code.INVALID, f"mode {name!r} is unknown; use one of {', '.join(MODES)}")
    return mode
