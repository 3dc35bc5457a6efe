"""Changes that are made here first and sent to the servers soon after.

This takes exclusive promises. A directory is claimed at the second change in it, and then
everything in it that no other client uses. After that the next directories are claimed before the
first change in them, if nobody else uses them: who removes a tree of small directories would
otherwise wait for the servers in each. `client/modlog/reintegrate.py` sends the changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, TypeVar

import trio

from ...fs.errors import TideError
from ...fs.limits import CLAIM_AGAIN_MS, CONFIRMED_MAX
from ...fs.messages.base import Message
from ...fs.messages.leases import ClaimFree, Nodes
from ...fs.messages.meta import Change, Entry
from ...fs.messages.modlog import MAKING
from ...fs.ports.clock import Clock
from ..cache.dentries import Absence
from ..modlog.reintegrate import Reintegrator
from ..servers.future import then
from ..servers.interface import MetaServers
from .leases import Leases
from .metadata import Metadata

T = TypeVar("T")
R = TypeVar("R", bound=Message)

CLAIM_AGAIN_NS = CLAIM_AGAIN_MS * 10**6
WANTED_MAX = 1_024
ALONE_NS = 10**9
"""If a directory was free so recently, the next one probably is, too."""
CLAIMED_FIRST_MAX = 64
"""So many inodes at most are claimed while a change waits."""


class LocalChanges:
    """Decides which changes are made here first, and gets the exclusive promises for them."""

    def __init__(
        self,
        meta: MetaServers,
        clock: Clock,
        nursery: trio.Nursery,
        metadata: Metadata,
        leases: Leases,
        reintegrator: Reintegrator,
    ) -> None:
        self._meta = meta
        self._clock = clock
        self._nursery = nursery
        self._metadata = metadata
        self._attributes = metadata.attributes
        self._leases = leases
        self._reintegrator = reintegrator
        self._wanted: dict[int, int] = {}
        """Directories that were changed, and the time from which on they may be claimed."""
        self._contents_wanted: dict[int, int] = {}
        """The same for the contents of directories that are claimed already."""
        self._alone_until_ns = 0
        """Until then it is assumed that nobody else uses what is changed next."""

    def recalled(self, inode: int) -> None:
        """Another client uses the inode: it is not claimed again for a moment."""
        if inode in self._wanted:
            self._wanted[inode] = self._clock.monotonic_ns() + CLAIM_AGAIN_NS
            self._alone_until_ns = 0

    def change(
        self,
        inode: int,
        request: Change[R],
        learn: Callable[[R], T],
        also: Sequence[int | Absence | None] = (),
        payload: Sequence[bytes] = (),
    ) -> T | Awaitable[Any]:
        """Change ``inode``, and perhaps those in ``also``: here first if possible, otherwise on the
        servers."""

        def ask(_: object = None) -> Awaitable[Any]:
            return self._metadata.ask(inode, request, learn, also, payload)

        def change(_: object = None) -> T | Awaitable[Any]:
            reply = self.change_here(request, payload)
            return ask() if reply is None else learn(reply)

        free = self._probably_free(request)
        return then(self._claim_free(free), change, ask) if free else change()

    def change_here(self, request: Change[R], payload: Sequence[bytes] = ()) -> R | None:
        """Make a change here first. The reply, or None if that is not possible."""
        reply = self._reintegrator.do(request, payload)
        if reply is None:
            self._want(getattr(request, "parent", 0))
        elif isinstance(request, MAKING):
            assert isinstance(reply, Entry)
            directory = self._attributes.get(reply.parent.inode)
            assert directory is not None, "it is held exclusively"
            self._metadata.absorb(reply.attributes, leased=True)
            self._attributes.claim(reply.attributes.inode, directory.scope)
        return reply

    def _probably_free(self, request: Change[Any]) -> list[int]:
        """What to claim before a change of a name, so that it can be made here: the directory, and
        some of what is in it. Empty: nothing, or others may use it."""
        if self._clock.monotonic_ns() >= self._alone_until_ns or not self._meta.is_linked:
            return []
        directory = getattr(request, "parent", 0)
        found = self._metadata.names.get(directory, getattr(request, "name", b""))
        needed = [one for one in (directory, found) if isinstance(one, int)]
        if found is None or all(map(self._attributes.owned, needed)):
            return []
        return list(
            islice(dict.fromkeys([*needed, *self._shared_in(directory)]), CLAIMED_FIRST_MAX)
        )

    def _want(self, directory: int) -> None:
        """A change in a directory had to be sent. At the second one, claim the directory; later,
        what is in it."""
        if not (directory and self._reintegrator.enabled and self._meta.is_linked):
            return
        now_ns = self._clock.monotonic_ns()
        if self._attributes.claimed(directory):
            if self._contents_wanted.get(directory, 0) <= now_ns:
                if len(self._contents_wanted) >= WANTED_MAX:
                    self._contents_wanted.clear()
                self._contents_wanted[directory] = now_ns + CLAIM_AGAIN_NS
                self._nursery.start_soon(self._claim_all_in, directory)
            return
        since_ns = self._wanted.get(directory)
        if since_ns is None:
            if len(self._wanted) >= WANTED_MAX:
                self._wanted.clear()
            self._wanted[directory] = now_ns
        elif since_ns <= now_ns:
            self._wanted[directory] = now_ns + CLAIM_AGAIN_NS
            self._nursery.start_soon(self._claim_directory, directory)

    async def _claim_directory(self, inode: int) -> None:
        with suppress(TideError):
            await self._leases.ask_claim(inode)
        if self._attributes.claimed(inode):
            self._alone_until_ns = self._clock.monotonic_ns() + ALONE_NS
        else:  # another client is changing it
            self._wanted[inode] = self._clock.monotonic_ns()

    async def _claim_all_in(self, directory: int) -> None:
        """Claim the known inodes in a directory that no other client uses."""
        wanted = list(islice(self._shared_in(directory), CONFIRMED_MAX))
        if wanted:
            with suppress(TideError):
                if await self._claim_free(wanted):
                    self._contents_wanted.pop(directory, None)  # there may be more

    def _shared_in(self, directory: int) -> Iterator[int]:
        """The known inodes in a directory that are promised, but not exclusively."""
        own = {directory, self._metadata.names.get(directory, b".."), None}
        return (
            inode
            for inode in self._metadata.names.inodes(directory)
            if inode not in own
            and self._attributes.is_leased(inode)
            and not self._attributes.owned(inode)
        )

    def _claim_free(self, inodes: list[int]) -> Awaitable[bool]:
        """Claim those of these inodes that no other client uses; whether there are any."""

        def learn(reply: Nodes) -> bool:
            claimed = reply.attributes if reply.leased else []
            for at, attributes in enumerate(claimed):
                self._metadata.absorb(attributes, leased=True)
                self._attributes.claim(attributes.inode, reply.scopes[at] if reply.scopes else None)
            if claimed:
                self._alone_until_ns = self._clock.monotonic_ns() + ALONE_NS
            return bool(claimed)

        return then(self._meta.start(ClaimFree(inodes, self._reintegrator.is_scoped)), learn)
