"""The table of consistency modes: how long caches are valid, and when writes are committed.

Each mode is one row. The caches and the vfs test its fields rather than its name, but some fields
select separate code: ``write_back`` uses `client/modlog/`, ``session_semantics`` uses
`client/wholefile/`, and ``disconnects`` (mode ``coda``) uses `client/coda/`. A mode with new
behaviour therefore needs new code as well as a row. `docs/spec/modes.md` describes the guarantees
of each mode.
"""

from enum import Enum
from typing import NamedTuple

from ..fs.errors import Code, TideError
from ..fs.limits import NFS_TTL_MAX_MS, NFS_TTL_MIN_MS


class ValidityBasis(Enum):
    """What makes a cache entry valid."""

    NEVER = "never"
    UNTIL = "until a time"
    LEASED = "until recalled, and while the session lives"


class Validity(NamedTuple):
    """A validity rule, with the bounds of the time to live for UNTIL.

    Within the bounds, the time to live is the time for which the inode has been unchanged: a file
    that changed recently will probably change again soon (RFC 1813 section 4.13).
    """

    basis: ValidityBasis
    min_ms: int = 0
    max_ms: int = 0

    def ttl_ms_for(self, unchanged_ms: int) -> int:
        """The time to live of an inode that has been unchanged for ``unchanged_ms``, which may be
        negative."""
        if self.basis is not ValidityBasis.UNTIL:
            return 0
        return min(max(unchanged_ms, self.min_ms), self.max_ms)


class Mode(NamedTuple):
    """One consistency mode."""

    name: str
    model: str
    fresh: str
    """A description, for users, of when the latest state is visible."""
    attributes: Validity
    entries: Validity
    """The rule for positive and negative dentries, which also need valid directory attributes."""
    cache_data: bool
    """Data is cached until an open, or newer attributes, show another data version."""
    keep_kernel_cache: bool
    """The kernel may keep its pages at an open if the data version is the same."""
    direct_io: bool
    """The kernel caches no pages, so every read(2) and write(2) reaches the client."""
    write_through: bool
    """A write is committed before it returns. Otherwise it is committed at close or fsync, or when
    much data is dirty."""
    leases: bool = False
    """The servers grant leases on attributes, names and data, and recall them before a change. Each
    read(2) returns one leased version, and each write(2) needs a write lease."""
    write_back: bool = False
    """Inodes under a write lease are changed locally first, and on the servers soon afterwards."""
    session_semantics: bool = False
    """An open file is a copy of the whole file in the file cache; a close publishes its changes."""
    disconnects: bool = False
    """While no server is reachable, the mount works offline from its cache and logs its changes
    until the servers are back."""


_NFS_VALIDITY = Validity(ValidityBasis.UNTIL, NFS_TTL_MIN_MS, NFS_TTL_MAX_MS)

MODES: dict[str, Mode] = {
    mode.name: mode
    for mode in (
        Mode(
            name="uncached",
            model="remote access",
            fresh="always: each call queries the servers",
            attributes=Validity(ValidityBasis.NEVER),
            entries=Validity(ValidityBasis.NEVER),
            cache_data=False,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=True,
        ),
        Mode(
            name="nfs",
            model="remote access, cached",
            fresh="open(2), which revalidates; stat(2) within seconds, 60 at most",
            attributes=_NFS_VALIDITY,
            entries=_NFS_VALIDITY,
            cache_data=True,
            keep_kernel_cache=True,
            direct_io=False,
            write_through=False,
        ),
        Mode(
            name="strict",
            model="sequential",
            fresh="always: leases are recalled before any change",
            attributes=Validity(ValidityBasis.LEASED),
            entries=Validity(ValidityBasis.LEASED),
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
            fresh="open(2): callbacks are recalled before any change",
            attributes=Validity(ValidityBasis.LEASED),
            entries=Validity(ValidityBasis.LEASED),
            cache_data=True,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=False,
            leases=True,
            write_back=True,
            session_semantics=True,
        ),
        Mode(
            name="coda",
            model="sessions, also offline",
            fresh="open(2), as afs; offline: the last cached version",
            attributes=Validity(ValidityBasis.LEASED),
            entries=Validity(ValidityBasis.LEASED),
            cache_data=True,
            keep_kernel_cache=False,
            direct_io=True,
            write_through=False,
            leases=True,
            write_back=True,
            session_semantics=True,
            disconnects=True,
        ),
    )
}

DEFAULT_MODE = "strict"

ALIASES = {"sequential": "strict", "close-to-open": "nfs", "session": "afs"}
"""The modes by the names of their semantics. These names are
translated where a user gives them, and are never stored or sent."""

MODE_NAMES = (*MODES, *ALIASES)
"""The names that a user can give."""


def canonical_name(name: str) -> str:
    """The name of the mode for which an alias stands. Any other text is returned unchanged."""
    return ALIASES.get(name, name)


def mode_named(name: str) -> Mode:
    """The mode with this name or alias. Raises INVALID, which lists the valid names."""
    mode = MODES.get(canonical_name(name))
    if mode is None:
        raise TideError(
            Code.INVALID, f"mode {name!r} is unknown; use one of {', '.join(MODE_NAMES)}"
        )
    return mode
