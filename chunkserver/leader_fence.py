"""The term fence: accepts metaserver requests only from the leader of the highest known term.

The highest term is stored on each disk, so a leader of an earlier term is refused even after a
restart. Such a leader may be partitioned from its group, and unaware of its successor.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import trio

from ..fs.errors import Code, TideError
from ..fs.rpc.peer import Peer
from .disks.server_files import TERM, ServerFiles

log = logging.getLogger(__name__)


class TermFence:
    """The fence of one chunkserver. ``term``: the highest term in which it has registered."""

    def __init__(self, files: ServerFiles, term: int = 0) -> None:
        self.term = term
        self._files = files
        self._leader: Peer | None = None
        self._registering: Peer | None = None
        self._registered = trio.Event()

    async def check(self, peer: Peer) -> None:
        """Return once requests on this connection may be executed, or raise NOT_LEADER."""
        if peer is self._registering:
            # The leader may send a request immediately after its reply to the registration.
            await self._registered.wait()
        if peer is not self._leader:
            raise TideError(
                Code.NOT_LEADER,
                f"this chunkserver accepts requests only from the leader of term {self.term}, on"
                " the connection on which it registered",
            )

    @contextmanager
    def registering(self, peer: Peer) -> Iterator[None]:
        """Delay the requests of ``peer`` until the registration in this context has ended."""
        self._leader, self._registering, self._registered = None, peer, trio.Event()
        try:
            yield
        finally:
            self._registering = None
            self._registered.set()

    async def accept(self, peer: Peer, term: int) -> None:
        """Accept ``peer`` as the leader of ``term``, so that its requests are executed.

        Raises NOT_LEADER if a later term is known. The term is on stable storage on return, unless
        the disk is full.
        """
        if term < self.term:
            raise TideError(
                Code.NOT_LEADER,
                f"{peer.name} leads in term {term}, but this chunkserver has already registered"
                f" with the leader of term {self.term}",
            )
        if term > self.term:
            try:
                await self._files.write(TERM, b"%d\n" % term)
            except TideError as error:  # a chunkserver with a full disk still serves reads
                log.warning("cannot store term %d, so a restart will forget it: %s", term, error)
            self.term = term
        self._leader = peer


async def load_term_fence(files: ServerFiles) -> TermFence:
    """Return a fence with the highest stored term."""
    try:
        return TermFence(files, await files.read_highest(TERM) or 0)
    except TideError as error:
        if error.code is not Code.CORRUPT:
            raise
        log.warning("%s: leaders of any term are accepted", error.detail)
        return TermFence(files)
