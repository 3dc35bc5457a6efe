"""Finds the changes of other clients while the mount works from its cache."""

from contextlib import suppress
from itertools import islice

import trio

from ....fs.attributes import Attributes
from ....fs.errors import TideError
from ....fs.limits import LEASE_BATCH_MAX, READDIR_ENTRIES_MAX
from ....fs.messages.meta import ReadDirectory
from ....metaserver.state import keys
from ..disconnected.local import Local
from ..disconnected.records import FIRST_LOCAL_INODE
from ..disconnected.servers import DisconnectableServers
from .queries import Queries, ignoring_refusal

INTERVAL_S = 10
"""The time between two passes over the cache."""


class Revalidation:
    """Passes over the cached inodes that have no local changes."""

    def __init__(self, queries: Queries, local: Local, servers: DisconnectableServers) -> None:
        self._queries = queries
        self._log, self._tree = local.log, local.tree
        self._servers = servers
        self._after = 0
        self._due_s = trio.current_time()

    async def step(self) -> None:
        """Compare one batch if it is due, and have the mount refresh what has changed."""
        if trio.current_time() < self._due_s:
            return
        records = self._tree.kv.scan(keys.INODE, keys.numbered(keys.INODE, self._after))
        inodes = [keys.last_number(key) for key, _ in islice(records, LEASE_BATCH_MAX)]
        if len(inodes) == LEASE_BATCH_MAX:
            self._after = inodes[-1]
        else:
            self._after, self._due_s = 0, trio.current_time() + INTERVAL_S
        to_remote = self._servers.numbers.to_remote
        wanted = {
            to_remote(one): one
            for one in inodes
            if to_remote(one) < FIRST_LOCAL_INODE and not self._log.touches(one)
        }
        with ignoring_refusal():  # the next pass tries again
            await self._refresh(await self._queries.attributes(wanted))

    async def _refresh(self, found: dict[int, Attributes]) -> None:
        changed = [
            now.inode
            for inode, now in found.items()
            if (known := self._tree.inode(inode)) and known.change != now.change
        ]
        if self._servers.emulates:
            self._servers.recalled(changed)
        for inode, now in found.items():
            if self._tree.is_complete(inode) and not self._tree.was_listed(inode, now.data_version):
                with suppress(TideError):  # it was removed, or has become unreadable
                    await self._list(inode)

    async def _list(self, directory: int) -> None:
        servers, cookie = self._servers, 0
        while not self._log.touches(directory):
            request = ReadDirectory(directory, cookie, READDIR_ENTRIES_MAX)
            page = await self._queries.meta.call(servers.numbers.to_servers(request))
            servers.learn(request, servers.numbers.from_servers(page))
            servers.catch_up()
            if page.end:
                break
            cookie = page.entries[-1].cookie
        servers.corrected([directory])
