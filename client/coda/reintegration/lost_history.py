"""Preserves cached files that the servers have lost in a restore or a recovery.

The cache may then hold the only copy of a file, which revalidation would discard. Each session
reports the *history* of its cluster: the term of the last recovery. While that differs from the
history of the cache, the mount stays disconnected. It compares its cached files with the servers,
quarantines those that differ, and lists them as refused changes.

Data versions cannot be compared, because a recovery raises them. So a file counts as the same if
its size and mtime are equal. A file that another client has changed or removed is preserved too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError, first_error
from ...wholefile.container import Container
from ...wholefile.paths import is_local_only
from ...wholefile.store import Containers
from ..disconnected.conflicts import Action, Conflict, Redo, RemoteEntry
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.connectivity import Order
from ..disconnected.local import Local
from ..disconnected.servers import DisconnectableServers
from ..disconnected.tree import DEPTH_MAX
from .queries import Queries
from .reintegration import OpenReintegrationSession

log = logging.getLogger(__name__)

FILES_AT_ONCE = 100
POLL_S = 0.5
RETRY_S = 5.0
CAUSE = "the cluster was restored or recovered"


class LostHistory:
    """Compares the cache of one mount with a new history."""

    def __init__(
        self,
        local: Local,
        servers: DisconnectableServers,
        containers: Containers,
        open_session: OpenReintegrationSession,
        history: Callable[[], int | None],
    ) -> None:
        """``history``: that of the mount's latest session; None before the first session."""
        self._local = local
        self._servers = servers
        self._containers = containers
        self._open_session = open_session
        self._history = history
        self._failure = ""
        servers.must_stay_offline = self.is_pending

    def is_pending(self) -> bool:
        """Whether the cache has not been compared with the current history."""
        return self._local.predates(self._history())

    @property
    def obstacle(self) -> str:
        """Why the mount stays disconnected although a server replies; empty if it does not."""
        if not self.is_pending():
            return ""
        failure = f": {self._failure}" if self._failure else ""
        return f"{CAUSE}, and the cached files have not been compared with it yet{failure}"

    async def run(self) -> None:
        """Compare the cache with each new history, forever."""
        while True:
            await trio.sleep(POLL_S)
            history = self._history()
            if history is not None and self.is_pending() and self._may_compare():
                try:
                    await self._compare(history)
                    self._failure = ""
                except Exception as error:  # even a bug must not end the mount
                    self._failure = str(first_error(error))
                    is_bug = not isinstance(first_error(error), TideError)
                    log.warning("%s", self.obstacle or self._failure, exc_info=is_bug)
                    await trio.sleep(RETRY_S)

    def _may_compare(self) -> bool:
        return self._servers.connectivity.order is not Order.DISCONNECT

    async def _compare(self, history: int) -> None:
        local, numbers = self._local, self._servers.numbers
        self._servers.catch_up()
        inodes = self._containers.inodes()
        async with self._open_session() as core:
            for start in range(0, len(inodes), FILES_AT_ONCE):
                some = [one for one in inodes[start : start + FILES_AT_ONCE] if self._cached(one)]
                remote = {numbers.to_remote(one): one for one in some}
                found = await _attributes(Queries(core.meta), remote)
                if not self._may_compare() or self._history() != history:
                    return
                self._servers.corrected(
                    [one for one in some if self._preserve_if_lost(one, found.get(one))]
                )
                local.journal.commit()
                await trio.lowlevel.checkpoint()
        await local.journal.sync()
        local.store_history(history)
        local.journal.commit()
        self._servers.decide()

    def _cached(self, inode: int) -> Container | None:
        """The container of a file, unless its data is unsent, and so left to reintegration."""
        container, known = self._containers.newest(inode), self._local.tree.inode(inode)
        if container is None or known is None or known.kind is not Kind.FILE or not known.links:
            return None
        if container.changed or not container.version or is_local_only(container):
            return None
        is_unsent = self._local.log.stores(inode) or self._servers.numbers.is_local_only(inode)
        return None if is_unsent else container

    def _preserve_if_lost(self, inode: int, now: Attributes | None) -> bool:
        """Quarantine and report a file unless the servers have it. Return whether it was lost."""
        local, container = self._local, self._cached(inode)
        known, base = local.tree.inode(inode), local.log.base(inode)
        if container is None or known is None:
            return False
        now = now if now is not None and now.links else None
        mtime_ns = known.mtime_ns if base is None else base.attributes.mtime_ns
        if now is not None and (now.size, now.mtime_ns) == (container.size, mtime_ns):
            return False
        cause = f"{CAUSE}, and {'lacks' if now is None else 'has another version of'} this file"
        if container.openings:  # it is reported at its last close, or at the next mount
            self._containers.files.protect(container, synced=True)
            self._containers.abandon(container, cause)
            return True
        kept = self._containers.quarantine(container)
        local.conflicts.add(
            Conflict(
                ConflictKind.REFUSED,
                local.tree.path(inode),
                kept,
                f"{cause}. The cached version is preserved as {kept}",
                self._servers.clock.wall_ns(),
                entry=self._entry(inode),
                their_version=now,
                redo=Redo(Action.WRITE, known.mode, known.uid, known.gid, mtime_ns=known.mtime_ns),
            )
        )
        return True

    def _entry(self, inode: int) -> RemoteEntry | None:
        """The path of a file from the mount point, because its directories may be lost too."""
        tree = self._local.tree
        names: list[bytes] = []
        while inode != tree.mounted:
            entry = tree.entry(inode)
            if entry is None or len(names) == DEPTH_MAX:
                return None
            inode, name = entry
            names.append(name)
        return RemoteEntry(self._servers.numbers.to_remote(inode), b"/".join(reversed(names)))


async def _attributes(queries: Queries, local_numbers: dict[int, int]) -> dict[int, Attributes]:
    """Like ``Queries.attributes``, but a refused inode counts as missing: the new history may have
    the file in a place to which this machine has no access."""
    try:
        return await queries.attributes(local_numbers)
    except TideError as error:
        if error.code not in (Code.ACCESS_DENIED, Code.INVALID):
            raise
    found: dict[int, Attributes] = {}
    if len(local_numbers) > 1:
        for remote, local in local_numbers.items():
            found |= await _attributes(queries, {remote: local})
    return found
