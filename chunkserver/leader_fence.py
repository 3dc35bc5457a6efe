"""The term fence: requests of a metaserver count only if it leads in the highest known term.

The highest term is stored on each disk. So a leader of an earlier term is refused after a restart,
too: it may be cut off from its group and not know that another one leads.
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
    """``term`` is the highest term of a leader that this server registered with."""

    def __init__(self, files: ServerFiles, term: int = 0) -> None:
        self.term = term
        self._files = files
        self._leader: Peer | None = None
        self._registering: Peer | None = None
        self._registered = trio.Event()

    async def check(self, peer: Peer) -> None:
        """Return when requests on this connection may be carried out; otherwise NOT_LEADER."""
        if peer is self._registering:
            # The leader may send a request right behind its answer to the registration.
            await self._registered.wait()
        if peer is not self._leader:
            raise TideError(
                Code.NOT_LEADER,
                f"this chunkserver accepts requests only from the leader of term {self.term}, on"
                " the connection on which it registered",
            )

    @contextmanager
    def registering(self, peer: Peer) -> Iterator[None]:
        """During the registration with ``peer`` its requests wait for ``accept`` or the end."""
        self._leader, self._registering, self._registered = None, peer, trio.Event()
        try:
            yield
        finally:
            self._registering = None
            self._registered.set()

    async def accept(self, peer: Peer, term: int) -> None:
        """``peer`` leads in ``term``; from now on its requests are carried out.

        NOT_LEADER when a later term is known. The term is on stable storage when this returns,
        unless the disk is full.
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
                log.warning(
                    "term %d is not stored, and known until the next start only: %s", term, error
                )
            self.term = term
        self._leader = peer


async def load_term_fence(files: ServerFiles) -> TermFence:
    """The fence with the term that was stored last."""
    try:
        return TermFence(files, await files.read_highest(TERM) or 0)
    except TideError as error:
        if error.code is not Code.CORRUPT:
            raise
        log.warning("%s: leaders of any term are accepted", error.detail)
        return TermFence(files)
