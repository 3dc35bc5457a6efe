"""Virtual extended attributes that report the state of a mount.

They are neither stored nor listed, so that no copy of a file includes them.

    user.tidefs.fence   the newest token of the locks that this mount holds on the file
    user.tidefs.mode    the name of the mode in force (set: `directory_modes.py`)
    user.tidefs.stats   the counters of the mount (JSON, see `counters.py`)
    user.tidefs.why     what the mount has cached of the file, and why it is valid (JSON)
"""

import json
import os
from collections.abc import Callable
from typing import Any

import msgspec

from ...fs.attributes import MODE_XATTR
from ...fs.errors import Code, TideError
from ...fs.messages.locks import LockKind
from ...fs.ports.clock import Clock
from ..cache.attributes import NS_PER_MS, Cached
from ..coda.disconnected.overview import Overview
from ..file_io.file_table import FileTable
from ..locks.table import LockTable
from ..modes import Mode, ValidityBasis
from ..servers.interface import MetaServers
from ..servers.maybe_awaitable import MaybeAwaitable
from .metadata import FileCache, Metadata
from .open_files import OpenFiles

FENCE_XATTR = b"user.tidefs.fence"
"""Its value is a decimal number."""
STATS_XATTR = b"user.tidefs.stats"
WHY_XATTR = b"user.tidefs.why"

APPLICATIONS = (LockKind.RANGE, LockKind.WHOLE)
"""The kinds of locks that applications request, which excludes the append lock."""


class MountXattrs:
    """The virtual attributes. ``values`` maps each name to a function from inode to value."""

    def __init__(
        self,
        meta: MetaServers,
        clock: Clock,
        mode: Mode,
        files: FileTable,
        metadata: Metadata,
        open_files: OpenFiles,
        held: LockTable,
        overview: Overview | None,
        file_cache: FileCache | None,
    ) -> None:
        self._meta = meta
        self._clock = clock
        self._mode = mode
        self._files = files
        self._metadata = metadata
        self._attributes = metadata.attributes
        self._open_files = open_files
        self._held = held
        self._overview = overview
        self._file_cache = file_cache
        self.values: dict[bytes, Callable[[int], MaybeAwaitable[bytes]]] = {
            FENCE_XATTR: self._fence,
            MODE_XATTR: lambda inode: mode.name.encode(),
            STATS_XATTR: lambda inode: _json(self._stats()),
            WHY_XATTR: lambda inode: _json(self._why(inode)),
        }

    def _fence(self, inode: int) -> bytes:
        """The fencing token; NO_ATTRIBUTE if this mount holds no lock on the file."""
        token = self._held.token(inode, *APPLICATIONS)
        if not token:
            name = os.fsdecode(FENCE_XATTR)
            raise TideError(Code.NO_ATTRIBUTE, f"{name}: inode {inode} is not locked by this mount")
        return b"%d" % token

    def _stats(self) -> dict[str, Any]:
        overview = self._overview
        connection = None if overview is None else msgspec.structs.asdict(overview.status())
        return {
            "mode": self._mode.name,
            **self._meta.counters.as_dict(),
            "dirty_bytes": self._metadata.unwritten_bytes,
            "open_files": len(self._open_files.handles.all()),
            **({} if connection is None else {"connection": connection}),
        }

    def _why(self, inode: int) -> dict[str, Any]:
        """What is cached of an inode; NO_ATTRIBUTE if nothing is."""
        cached = self._attributes.peek(inode)
        if cached is None:
            raise TideError(Code.NO_ATTRIBUTE, f"inode {inode} is not cached")
        return {
            "inode": inode,
            "mode": self._mode.name,
            "mode_set": cached.attributes.caching,
            "attributes": self._validity(inode, cached),
            "bytes": self._cached_bytes(inode),
            "locked": self._held.token(inode, *APPLICATIONS) != 0,
            **self._offline_usability(inode),
        }

    def _offline_usability(self, inode: int) -> dict[str, Any]:
        """Whether the inode is usable offline, in a mode that can work offline."""
        if self._overview is None or self._file_cache is None:
            return {}
        missing = self._overview.missing(inode, self._file_cache.version_held(inode))
        return {"without_servers": {"usable": not missing, "missing": missing}}

    def _validity(self, inode: int, cached: Cached) -> dict[str, Any]:
        now_ns = self._clock.monotonic_ns()
        is_trusted = self._attributes.get_valid(inode) is not None
        by_lease = self._mode.attributes.basis is ValidityBasis.LEASED
        lease_ms = max(0, self._meta.lease_until_ns - now_ns) // NS_PER_MS
        return {
            "ground": self._mode.attributes.basis.value,
            "trusted": is_trusted,
            "for_ms": (lease_ms if by_lease else cached.trust_ms(now_ns)) if is_trusted else 0,
            "exclusive": self._attributes.has_write_lease(inode),
            "seen_ms_ago": (now_ns - cached.seen_ns) // NS_PER_MS,
            "change": cached.attributes.change,
            "data_version": cached.attributes.data_version,
        }

    def _cached_bytes(self, inode: int) -> dict[str, Any]:
        file = self._files.peek(inode)
        if file is None:
            return {"cached": 0, "dirty": 0, "version": 0, "openings": 0}
        return {
            "cached": file.data.valid.bytes,
            "dirty": file.writes.changes.bytes,
            "version": file.version,
            "openings": file.openings,
        }


def _json(report: dict[str, Any]) -> bytes:
    return json.dumps(report).encode()
