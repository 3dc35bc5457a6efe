"""Publishes synced containers that a crash, or full servers, left unpublished."""

from __future__ import annotations

import logging

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.meta import GetAttributes, Node
from ..vfs.core import Core
from .container import Container, aligned, exactly, pieces
from .fetch import Fetcher
from .publish import FULL, Publisher
from .store import Containers

log = logging.getLogger(__name__)

RETRY_MS = 1_000


class Recovery:
    """Publishes such containers, or quarantines them for the user."""

    def __init__(
        self, core: Core, containers: Containers, fetcher: Fetcher, publisher: Publisher
    ) -> None:
        self._containers = containers
        self._fetcher = fetcher
        self._publisher = publisher
        self._meta = core.meta
        self._files = core.files
        self._metadata = core.metadata
        self._nursery = core.nursery
        self._in_progress = {container.inode: trio.Event() for container in containers.left}
        self._without_space: set[Container] = set()
        self._unknown: set[int] = set()
        """The inodes whose recovery waits for unreachable servers."""

    def start(self, nursery: trio.Nursery) -> None:
        """Publish all leftover containers in the background."""
        for inode in self._in_progress:
            nursery.start_soon(self._publish_all, inode)

    def take(self, container: Container) -> None:
        """Publish a synced container when the servers have space. It counts as open until then."""
        if container not in self._without_space:
            self._containers.enter(container)
            self._without_space.add(container)
            self._nursery.start_soon(self._wait_for_space, container)

    @property
    def is_busy(self) -> bool:
        """Whether any file waits to be recovered or published."""
        return bool(self._in_progress or self._without_space)

    async def _wait_for_space(self, container: Container) -> None:
        try:
            await self._publish_later(container)
        finally:
            self._without_space.discard(container)

    async def _publish_later(self, container: Container) -> None:
        """Retry until there is space. If the mount ends first, the next mount finds the
        container."""
        while self._is_wanted(container):
            await trio.sleep(RETRY_MS / 1000)
            if container.openings > 1 or not container.changed:
                continue  # another process may be writing, or has published it
            if await self._publish(container, may_wait=True):
                if not self._is_wanted(container):  # otherwise it was quarantined
                    self._containers.leave(container)
                return
        self._containers.leave(container)
        if container.changed and not container.openings:
            self._containers.drop(container)

    def _is_wanted(self, container: Container) -> bool:
        return container.changed and not self._metadata.is_unlinked(container.inode)

    def is_pending(self, inode: int) -> bool:
        """Whether a file has unpublished recovered data. It must not be opened meanwhile, or its
        writer would replace that data with an older version."""
        return inode in self._in_progress

    async def ended(self, inode: int) -> None:
        """Wait until a file is recovered. NOT_CACHED if that needs servers and none is
        reachable."""
        while inode in self._in_progress:
            if inode in self._unknown and self._containers.is_offline():
                raise TideError(Code.NOT_CACHED, f"inode {inode}")
            with trio.move_on_after(RETRY_MS / 1000):
                await self._in_progress[inode].wait()

    async def _publish_all(self, inode: int) -> None:
        try:
            for container in self._containers.left:
                if container.inode == inode:
                    await self._publish(container)
        finally:
            self._in_progress.pop(inode).set()

    async def _publish(self, container: Container, *, may_wait: bool = False) -> bool:
        """Publish one container, or quarantine it if another client has changed the file since.
        Return False if the servers lack space and it ``may_wait``."""
        inode = container.inode
        try:
            await self._published(container)
            log.info("inode %d: the synced writes are published", inode)
        except TideError as error:
            if may_wait and error.code in FULL:
                return False
            # Only a container of an earlier mount cannot be opened during the comparison.
            may_be_sent = error.code is Code.LAYOUT_CHANGED and container in self._containers.left
            if may_be_sent and await self._is_on_servers(container):
                self._containers.drop(container)
                return True
            path = self._containers.quarantine_outdated(container)
            log.warning(
                "inode %d was changed elsewhere before synced local writes were published (%s):"
                " they are kept in the cache directory, as %s",
                inode,
                error,
                path,
            )
        return True

    async def _published(self, container: Container) -> None:
        """Publish a container as soon as the servers, or the emulator, can find its file."""
        inode = container.inode
        try:
            while True:
                try:
                    reply: Node = await self._meta.call(GetAttributes(inode))
                    self._metadata.absorb(reply.attributes)
                    file = self._files.get(reply.attributes)
                    await self._publisher.publish(
                        file, container, base=container.version, is_paced=False
                    )
                except TideError as error:
                    if error.code is not Code.NOT_CACHED:
                        raise
                else:
                    return
                self._unknown.add(inode)
                await trio.sleep(RETRY_MS / 1000)
        finally:
            self._unknown.discard(inode)

    async def _is_on_servers(self, container: Container) -> bool:
        """Whether the servers already have the same bytes, so that no copy is needed."""
        try:
            reply: Node = await self._meta.call(GetAttributes(container.inode))
            self._metadata.absorb(reply.attributes)
            remote = await self._fetcher.open(self._files.get(reply.attributes))
        except TideError:
            return False
        try:
            if remote.size != container.size:
                return False
            for piece in pieces(list(aligned([*remote.data, *container.data], remote.size))):
                if bytes(await exactly(remote, *piece)) != bytes(await exactly(container, *piece)):
                    return False
        except TideError:
            return False
        else:
            return True
        finally:
            self._containers.leave(remote)
