"""rename(2) out of the trash: the servers relink the deleted inodes without copying.

A directory takes one request for each batch of its entries, so its restoration is not atomic. After
an error or a crash each file is either restored or still in the trash.
"""

from __future__ import annotations

from ...fs.attributes import Kind
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Rename
from ...fs.messages.trash import Restore, Restored, RestoredEntries, RestoreEntries
from ..servers.interface import MetaServers
from ..servers.trash_fill import fill_directory
from .kernel import Kernel
from .metadata import Metadata

_COPY_INSTEAD = (Code.NOT_SUPPORTED, Code.WRONG_ROLE)
"""The errors of servers that cannot restore. They become EXDEV, after which mv(1) copies."""


class Restoring:
    """Restores files from the trash for one mount."""

    def __init__(self, meta: MetaServers, metadata: Metadata, kernel: Kernel) -> None:
        self._meta = meta
        self._metadata = metadata
        self._kernel = kernel

    async def rename(self, request: Rename) -> None:
        """Move a name from the trash to a directory."""
        try:
            restored = await self._restore(request)
            if restored.attributes.kind is Kind.DIRECTORY:
                source = request.parent, request.name, restored.source
                await fill_directory(*source, self._restore_entries, self._meta.call)
        finally:
            # The kernel moves its dentry, which leads into the trash. After an error it caches the
            # new name as absent.
            if (leased := self._kernel.leased) is not None:
                leased.expire_names([(request.new_parent, request.new_name)])

    async def _restore(self, request: Rename) -> Restored:
        metadata, parent, name = self._metadata, request.new_parent, request.new_name

        def learn(reply: Restored) -> Restored:
            metadata.absorb(reply.parent, own=True)
            metadata.absorb(reply.attributes)
            metadata.names.put(parent, name, reply.attributes.inode, reply.parent.data_version)
            if reply.displaced is not None:
                metadata.lost_name(reply.displaced)
            return reply

        restore = Restore(request.parent, request.name, parent, name, request.flags)
        try:
            return await metadata.send(parent, restore, learn, [metadata.names.get(parent, name)])
        except TideError as error:
            if error.code in _COPY_INSTEAD:
                raise TideError(Code.CROSS_DEVICE, error.detail, data=error.data) from None
            raise

    async def _restore_entries(self, request: RestoreEntries) -> RestoredEntries:
        return await self._metadata.send(request.inode, request, self._learn)

    def _learn(self, reply: RestoredEntries) -> RestoredEntries:
        for attributes in (reply.directory, *reply.restored):
            self._metadata.absorb(attributes)
        return reply
