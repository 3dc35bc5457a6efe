"""Queues the replies of the metaservers, and applies them to the local tree.

A call does not wait for the tree, which is needed only when emulation starts. Whoever reads the
tree, or builds on it, must therefore call ``catch_up`` first.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, TypeVar

import trio
from msgspec.structs import replace

from ....fs.errors import TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.meta import CreateUnnamed, Layout, Node, Removed, RenameDone
from ...servers.metaserver import MetaClient
from ...servers.session import opened_inode, opens
from .connectivity import Connectivity
from .emulator import Emulator, Storage
from .inode_numbers import InodeNumbers
from .replies import Replies

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Message)

LEARN_MS = 500
"""The maximum delay before a reply is applied to the local tree."""
LEARNED_AT_ONCE = 200


class TreeUpdates:
    """The replies that the local tree of one mount still lacks."""

    def __init__(
        self,
        remote: MetaClient,
        emulator: Emulator,
        connectivity: Connectivity,
        numbers: InodeNumbers,
        storage: Storage,
    ) -> None:
        self._remote = remote
        self._emulator = emulator
        self._connectivity = connectivity
        self._numbers = numbers
        self._storage = storage
        self._rules = Replies(emulator.tree)
        self.queued: list[tuple[Request[Any], Message]] = []

    async def run(self) -> None:
        """Apply the queued replies, forever."""
        while True:
            await trio.sleep(LEARN_MS / 1000)
            # In portions, so that a burst of replies does not stall the mount's requests.
            while self.queued:
                self._learn(LEARNED_AT_ONCE)
                await trio.lowlevel.checkpoint()

    def learn(self, request: Request[Any], reply: Message) -> None:
        """Queue the result of a write-back change that the servers have applied."""
        self.queued.append((request, reply))

    def refused(self, request: Request[Any], error: TideError) -> None:
        """Apply what an error of the servers says about the tree."""
        self._rules.refused(request, error)

    def catch_up(self) -> None:
        """Apply all queued replies to the tree. A mount that is killed and then starts offline
        shows only the applied replies."""
        if self.queued:
            self._learn(len(self.queued))

    def _learn(self, count: int) -> None:
        replies, self.queued = self.queued[:count], self.queued[count:]
        for request, reply in replies:
            self._rules.learn(request, reply)
        self.commit()

    def commit(self) -> None:
        """Write the changes of the tree to the journal, if the disk allows it."""
        try:
            self._storage.commit()
        except TideError as error:  # the next commit includes the updates
            log.warning("updates of the local tree are not stored yet: %s", error)

    def learner(self, request: Request[R]) -> Callable[[R], R]:
        """A function that queues the reply to a request, and returns it with local numbers."""

        def learn(reply: R) -> R:
            if self._connectivity.emulates and opens(request):
                self._opened_late(opened_inode(self._numbers.to_servers(request), reply))
            reply = self._numbers.from_servers(reply)
            if self._connectivity.emulates and isinstance(reply, Layout):
                reply = self._with_fetched_version(reply)  # type: ignore[assignment]
            if isinstance(request, CreateUnnamed) and request.linkable and isinstance(reply, Node):
                self._emulator.unnamed[reply.attributes.inode] = request.parent
            self.queued.append((request, reply))
            # The next reply is emulated, and must be consistent with this one. Also, after a
            # process crash, recovery must not mistake a removed open file for a lost one.
            if self._connectivity.emulates or self._removes_open(reply):
                self.catch_up()
            return reply

        return learn

    def _with_fetched_version(self, layout: Layout) -> Layout:
        """A layout may be the first reply with a newer version. Offline versions must follow it."""
        inode = layout.attributes.inode
        if self._emulator.tree.inode(inode) is None or self._emulator.log.stores(inode):
            return layout
        return replace(layout, attributes=self._emulator.fetched(layout.attributes))

    def _removes_open(self, reply: Message) -> bool:
        """Whether the reply removes the last link of a locally open file."""
        removed = getattr(reply, "displaced", None) if isinstance(reply, RenameDone) else None
        if isinstance(reply, Removed):
            removed = reply.attributes
        return (
            removed is not None
            and not removed.links
            and removed.inode in self._emulator.tree.opened
        )

    def _opened_late(self, remote: int) -> None:
        """Release a file that the servers opened during emulation, when the mount does not report
        opens and closes to them."""
        self._remote.opened(remote)
        self._remote.released(remote)
