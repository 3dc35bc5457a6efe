"""Exclusive promises, so that nobody changes an inode between a check and what depends on it.

The metaservers check the version of a file when its bytes are replaced, but not when a name of it
is removed or replaced. So this session claims all inodes of such a change
(`fs/messages/leases.py`), looks at them, and sends the change while it has the claims.

There is no deadlock. Whoever claims is asked for what it has already, and gives it up. Whoever
looks gives it up after TIMEOUT_MS, and starts again. And a change that is under way waits for
nobody, because all that it touches is claimed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Collection, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

import trio

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import CONFIRMED_MAX
from ....fs.messages.base import Message
from ....fs.messages.leases import Claim, ClaimFree, Nodes
from ....fs.messages.locks import LocksGranted
from ....fs.messages.meta import Change, Node
from ...servers.future import then
from ...servers.interface import MetaServers
from ...servers.retry import ask_until
from .questions import each

R = TypeVar("R", bound=Message)

TIMEOUT_MS = 500
"""Others wait so long at most while this session looks at what it has claimed."""


class Claims:
    """Those of one session, which must accept promises. Implements ``SessionEvents``, in front of
    who listened before."""

    def __init__(self, meta: MetaServers) -> None:
        self._meta = meta
        self._held: set[int] = set()
        self._in_use: frozenset[int] = frozenset()
        self._is_sending = False
        self._free = trio.Event()
        """Set when nothing is in use any more."""
        self._next = meta.listen(self)

    @asynccontextmanager
    async def on(self, inodes: Collection[int]) -> AsyncIterator[None]:
        """Look at these inodes, then ``send`` a change of them. STALE_HANDLE when one does not
        exist."""
        while missing := sorted(set(inodes) - self._held):
            for start in range(0, len(missing), CONFIRMED_MAX):
                await self._ask_free(missing[start : start + CONFIRMED_MAX])
            await each(self._claim, [inode for inode in missing if inode not in self._held])
        self._in_use, self._free = frozenset(inodes), trio.Event()
        try:
            yield
        finally:
            self._in_use = frozenset()
            self._free.set()

    async def _ask_free(self, inodes: list[int]) -> None:
        """Claim those of them that nobody else uses."""

        def learn(reply: Nodes) -> None:
            if reply.leased:
                self._held.update(one.inode for one in reply.attributes)

        await then(self._meta.start(ClaimFree(inodes)), learn)

    async def _claim(self, inode: int) -> None:
        await ask_until(partial(self._held.__contains__, inode), partial(self._ask, inode))

    async def _ask(self, inode: int) -> None:
        def learn(reply: Node) -> None:
            if reply.leased:
                self._held.add(inode)

        await then(self._meta.start(Claim(inode)), learn)

    async def send(self, request: Change[R], payload: Sequence[Buffer] = ()) -> R:
        """Carry out a change of the inodes that are in use. LAYOUT_CHANGED: others have waited too
        long for them, and may have changed them."""
        if not self._held.issuperset(self._in_use):
            raise TideError(Code.LAYOUT_CHANGED, "others use what is to be changed")
        self._is_sending = True
        try:
            return await self._meta.call(request, payload)
        finally:
            self._is_sending = False

    # --- SessionEvents

    def recalled(self, inodes: list[int]) -> Awaitable[None] | None:
        """The claims end now, or when they are not in use any more."""
        rest = None if self._next is None else self._next.recalled(inodes)
        if self._in_use.isdisjoint(inodes):
            self._held.difference_update(inodes)
            return rest
        return self._give_up(inodes, self._free, rest)

    async def _give_up(
        self, inodes: list[int], free: trio.Event, rest: Awaitable[None] | None
    ) -> None:
        with trio.move_on_after(TIMEOUT_MS / 1000):
            await free.wait()
        if self._is_sending:
            await free.wait()
        self._held.difference_update(inodes)
        if rest is not None:
            await rest

    def claims(self) -> list[int]:
        """A change that is under way needs its claims on the new connection, too."""
        self._held.intersection_update(self._in_use if self._is_sending else ())
        rest = [] if self._next is None else self._next.claims()
        return [*rest, *(inode for inode in self._held if inode not in rest)]

    def downgraded(self) -> list[int]:
        self._held.intersection_update(self._in_use)
        return [*sorted(self._held), *([] if self._next is None else self._next.downgraded())]

    def linked(self) -> None:
        if self._next is not None:
            self._next.linked()

    def expired(self, session: int) -> None:
        self._held.clear()
        if self._next is not None:
            self._next.expired(session)

    def granted(self, notice: LocksGranted) -> None:
        if self._next is not None:
            self._next.granted(notice)
