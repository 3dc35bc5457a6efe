"""Reads the current remote state of local inodes."""

from __future__ import annotations

from ....fs.attributes import Attributes
from ....fs.errors import Code, TideError
from ....fs.messages.meta import GetAttributes, GetXattr, Lookup
from ...servers.interface import MetaServers
from ..disconnected.inode_numbers import InodeNumbers

GONE = frozenset({Code.STALE_HANDLE, Code.NO_ENTRY, Code.NOT_A_DIRECTORY})

UNREACHABLE = frozenset(
    {
        *(Code.BUSY, Code.TIMED_OUT, Code.DISCONNECTED, Code.NOT_LEADER, Code.UNAVAILABLE),
        *(Code.SESSION_EXPIRED, Code.STALE_SEQUENCE, Code.NOT_CACHED),
    }
)
"""Errors after which a change must be retried when the servers are reachable."""


class Remote:
    """Queries the servers without caching. All attributes have remote inode numbers."""

    def __init__(self, meta: MetaServers, numbers: InodeNumbers) -> None:
        self._meta = meta
        self._numbers = numbers

    async def attributes(self, inode: int) -> Attributes | None:
        """The remote attributes of a local inode; None if it is unlinked on the servers."""
        try:
            reply = await self._meta.call(GetAttributes(self._numbers.to_remote(inode)))
        except TideError as error:
            if error.code in GONE:
                return None
            raise
        return reply.attributes if reply.attributes.links else None

    async def lookup(self, directory: int, name: bytes) -> Attributes | None:
        """Look up a name in a remote directory."""
        try:
            return (await self._meta.call(Lookup(directory, name))).attributes
        except TideError as error:
            if error.code in GONE:
                return None
            raise

    async def xattr(self, inode: int, name: bytes) -> bytes | None:
        """An extended attribute of a remote inode."""
        try:
            return (await self._meta.call(GetXattr(inode, name))).value
        except TideError as error:
            if error.code is Code.NO_ATTRIBUTE:
                return None
            raise
