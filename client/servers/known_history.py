"""Ties a persistent cache to the history of the cluster that has filled it.

After a cluster is restored from a copy of its directories, inode numbers and versions repeat with
other meanings. So the cache stores its position in the history, and each leader must confirm that
position before it gets any other request.
"""

import logging
from contextlib import closing

import trio

from ...fs.codec import decode, pack
from ...fs.errors import Code, TideError
from ...fs.messages.meta import CheckHistory, Position
from ...fs.ports.disk import Disk, NoDescriptorError
from ...fs.ports.replace_file import replace_file
from ...fs.rpc.peer import Peer

log = logging.getLogger(__name__)

PATH = "history"
REFUSAL = (
    "the cluster was restored from a copy, so the cache of this mount is invalid. Unmount and mount"
    " again; cached files and unsent changes are preserved"
)


class KnownHistory:
    """The position of one cache directory."""

    def __init__(self, disk: Disk) -> None:
        self.is_in_use = True
        """False while a starting mount can still replace its cache."""
        self.other: Position | None = None
        """The position of the servers, if the starting mount has found another history."""
        self._disk = disk
        self._known: Position | None = None
        self._storing = trio.Lock()

    async def check(self, leader: Peer) -> None:
        """Advance to the leader's position. Raises WRONG_CLUSTER if the leader has another history,
        and the cache is in use."""
        if self._known is None:
            self._known = await self._load()
        reply = await leader.call(CheckHistory(self.other or self._known))
        if not reply.continues and self.is_in_use:
            raise TideError(Code.WRONG_CLUSTER, REFUSAL)
        if not reply.continues:
            self.other = reply.now
        async with self._storing:
            if self.other is not None:
                self.other = reply.now
            elif (reply.now.term, reply.now.index) > (self._known.term, self._known.index):
                await self._store(reply.now)

    async def adopt_other(self) -> None:
        """Adopt the other history, if any. The cache must have been emptied."""
        async with self._storing:
            if self.other is not None:
                await self._store(self.other)
                self.other = None

    async def _store(self, position: Position) -> None:
        self._known = position
        try:
            await replace_file(self._disk, PATH, [pack(position)])
        except TideError as error:  # a full disk must not prevent sending the offline log
            log.warning("cannot store %s in the cache directory: %s", PATH, error)

    async def _load(self) -> Position:
        if not self._disk.exists(PATH):
            return Position()
        try:
            with closing(self._disk.open(PATH)) as file:
                return decode(Position, await file.read(0, file.size()))
        except NoDescriptorError:
            raise
        except TideError as error:
            log.warning("%s in the cache directory is damaged, and is replaced: %s", PATH, error)
            return Position()
