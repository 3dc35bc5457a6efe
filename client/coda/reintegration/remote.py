"""What the servers have now, for the inodes of this machine."""

from __future__ import annotations

from ....fs.attributes import Attributes
from ....fs.errors import Code, TideError
from ....fs.messages.meta import GetAttributes, GetXattr, Lookup
from ...servers.interface import MetaServers
from ..disconnected.inode_numbers import Numbers

GONE = frozenset({Code.STALE_HANDLE, Code.NO_ENTRY, Code.NOT_A_DIRECTORY})

UNREACHABLE = frozenset(
    {
        *(Code.BUSY, Code.TIMED_OUT, Code.DISCONNECTED, Code.NOT_LEADER, Code.UNAVAILABLE),
        *(Code.SESSION_EXPIRED, Code.STALE_SEQUENCE, Code.NOT_CACHED),
    }
)
"""The change must be tried again when servers can be reached."""


class Remote:
    """Asks each time. All attributes have the servers' numbers."""

    def __init__(self, meta: MetaServers, numbers: Numbers) -> None:
        self._meta = meta
        self._numbers = numbers

    async def attributes(self, inode: int) -> Attributes | None:
        """An inode of this machine; None: it has no name there."""
        try:
            reply = await self._meta.call(GetAttributes(self._numbers.there(inode)))
        except TideError as error:
            if error.code in GONE:
                return None
            raise
        return reply.attributes if reply.attributes.links else None

    async def lookup(self, directory: int, name: bytes) -> Attributes | None:
        """What has a name in a directory of the servers."""
        try:
            return (await self._meta.call(Lookup(directory, name))).attributes
        except TideError as error:
            if error.code in GONE:
                return None
            raise

    async def xattr(self, inode: int, name: bytes) -> bytes | None:
        """An extended attribute of an inode of the servers."""
        try:
            return (await self._meta.call(GetXattr(inode, name))).value
        except TideError as error:
            if error.code is Code.NO_ATTRIBUTE:
                return None
            raise
