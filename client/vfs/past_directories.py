"""Lets the mount of a subdirectory reach the trash, and the snapshots of the directories above it.

The mount point gets a hidden name for each ``PastView`` of its directory. Below such a name, the
kernel checks permissions as anywhere else.
"""

from ...fs.errors import Code, TideError
from ...fs.messages.meta import GetAttributes
from ...fs.messages.self_service import ListPastViews, PastViews
from ..servers.interface import MetaServers
from .interface import Known
from .metadata import Metadata

LISTED_MAX = 100_000


class PastDirectories:
    """The views of the directory at the mount point."""

    def __init__(self, meta: MetaServers, metadata: Metadata) -> None:
        self._meta = meta
        self._metadata = metadata
        self.top = 0
        """The directory at the mount point; 0 without one."""
        self._listed: dict[bytes, int] = {}

    async def page(self, directory: int, after: int) -> PastViews:
        """Only the mount point has views: any other directory is reached through its ancestors,
        whose permissions must apply."""
        if directory != self.top:
            return PastViews([])
        page = await self._meta.call(ListPastViews(directory, after))
        if len(self._listed) > LISTED_MAX:
            self._listed = {}
        self._listed |= {view.name: view.inode for view in page.views}
        return page

    async def lookup(self, name: bytes) -> Known | None:
        """The view with a name, if there is one. Neither the name nor its absence is cached."""
        after = 0
        try:
            while name not in self._listed:
                after = (await self.page(self.top, after)).after
                if not after and name not in self._listed:
                    return None
            reply = await self._meta.call(GetAttributes(self._listed[name]))
        except TideError as error:
            if error.code not in (Code.STALE_HANDLE, Code.NOT_CACHED):
                raise
            return None
        self._metadata.absorb(reply.attributes, leased=reply.leased)
        return self._metadata.known(reply.attributes)
