"""Sets the consistency mode of a directory, by the extended attribute `user.tidefs.mode`.

The driver routes every access within the directory to the vfs of that mode
(`client/fuse/directory_modes.py`). getxattr(2) of any file returns the mode of the vfs that serves
it.
"""

import logging
from collections.abc import Awaitable

import trio

from ...fs.attributes import MODE_XATTR
from ...fs.errors import Code, TideError
from ...fs.limits import NAMES_SCANNED_MAX
from ...fs.messages.meta import Lookup, Node, RemoveXattr, SetXattr
from ...fs.messages.names import FindNames, FoundName, GetNames
from ..modes import mode_named
from ..servers.future import settled
from ..servers.interface import MetaServers
from .attributes import InodeAttributes
from .kernel import Kernel
from .local_changes import LocalChanges
from .metadata import Metadata

log = logging.getLogger(__name__)

EXPIRE_TIMEOUT_S = 1.0
"""How long setting a mode waits for the kernel, which waits for callers that hold the parent
directory."""


class DirectoryModes:
    """Sets and removes the consistency mode of directories."""

    def __init__(
        self,
        meta: MetaServers,
        metadata: Metadata,
        attributes: InodeAttributes,
        local_changes: LocalChanges,
        kernel: Kernel,
    ) -> None:
        self._meta = meta
        self._metadata = metadata
        self._attributes = attributes
        self._local_changes = local_changes
        self._kernel = kernel

    async def own(self, inode: int) -> bytes:
        """The mode that was set for the directory itself; empty: none."""
        return (await settled(self._attributes.getattr(inode, None))).attributes.caching.encode()

    def set(self, inode: int, value: bytes, flags: int, uid: int) -> Awaitable[None]:
        """Set the mode of a directory on behalf of the user ``uid``."""
        mode_named(value.decode("ascii", "replace"))
        return self._change(inode, SetXattr(inode, MODE_XATTR, value, flags), uid)

    def remove(self, inode: int, uid: int) -> Awaitable[None]:
        """Remove the mode of a directory, which then inherits the mode of its parent."""
        return self._change(inode, RemoveXattr(inode, MODE_XATTR), uid)

    async def _change(self, inode: int, request: SetXattr | RemoveXattr, uid: int) -> None:
        owner = (await settled(self._attributes.getattr(inode, None))).attributes.uid
        if uid not in (0, owner):
            raise TideError(Code.NOT_PERMITTED, "only the owner may set the mode of a directory")

        def learn(reply: Node) -> None:
            self._metadata.absorb(reply.attributes, own=True)

        await settled(self._local_changes.change(inode, request, learn))
        caches = self._kernel.caches
        if caches is not None:
            try:
                name = await self._name_of(inode)
            except TideError as error:
                log.info("the new mode of directory %d takes effect only later: %s", inode, error)
            else:
                with trio.move_on_after(EXPIRE_TIMEOUT_S):
                    await caches.expire_entry(name.directory, name.name)

    async def _name_of(self, directory: int) -> FoundName:
        """The name of a directory in its parent; NO_ENTRY if it has none."""
        try:
            for found in (await self._meta.call(GetNames([directory]))).found:
                return found
        except TideError as error:
            if error.code is not Code.NOT_SUPPORTED:  # the cluster has no back references yet
                raise
        parent = (await self._meta.call(Lookup(directory, b".."))).attributes.inode
        behind = b""
        while True:
            names = await self._meta.call(FindNames([directory], parent, behind, NAMES_SCANNED_MAX))
            for found in names.found:
                if found.directory == parent:
                    return found
            if names.end or names.directory != parent:
                raise TideError(Code.NO_ENTRY, f"directory {directory} has no name")
            behind = names.name
