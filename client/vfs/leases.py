"""Promises of the metaservers: how a mount gets them.

Reads and writes are linearizable (Herlihy and Wing 1990) by three rules. A read returns bytes that
are promised from its beginning to its end. A write happens while the file is promised exclusively.
And a recall is answered when nothing that began under the promise is in progress any more
(`recalls.py`). A client without connection stops using its promises when the session's lease ends,
which the metaserver waits for.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import CONFIRMED_MAX
from ...fs.messages.leases import Claim, Claimed, Confirm, Nodes
from ...fs.messages.meta import Content, GetAttributes, GetContent, Node
from ..file_io.file import File
from ..modlog.reintegrate import Reintegrator
from ..servers.future import then
from ..servers.interface import MetaServers
from ..servers.retry import ask_until
from .metadata import LocalCopies, Metadata

CONFIRMED_AT_ONCE_MAX = 16 * CONFIRMED_MAX
"""At most so many inodes are confirmed: those that were used last."""


class Leases:
    """Gets them from the metaservers."""

    def __init__(
        self,
        meta: MetaServers,
        metadata: Metadata,
        reintegrator: Reintegrator,
        copies: LocalCopies | None,
        *,
        exist: bool,
    ) -> None:
        """``exist``: the mode has promises. Otherwise none is asked for."""
        self.unanswered: set[int] = set()
        """Files with changes that were held exclusively when recalled, until the recall is
        answered."""
        self._meta = meta
        self._metadata = metadata
        self._attributes = metadata.attributes
        self._reintegrator = reintegrator
        self._copies = copies
        self._exist = exist
        self._tried_scoped_on = 0
        """The last connection on which a claim was repeated to get its scope."""

    async def hold(self, file: File) -> None:
        """Return when the file is promised. No other task runs between that and the return."""

        async def ask() -> None:
            if file.inline is False:
                await self._ask_attributes(file.inode)
            else:
                await self._ask_content(file)

        await ask_until(lambda: self._attributes.trusted(file.inode) is not None, ask)

    async def claim(self, file: File) -> None:
        """Return when the file is promised exclusively, so that no other client may read or change
        it. In modes without promises, return at once. No other task runs between that and the
        return."""
        if not self._exist:
            return
        await ask_until(
            lambda: self._attributes.claimed(file.inode),
            lambda: self.ask_claim(file.inode),
        )

    async def ready_to_write(self, file: File) -> None:
        """As ``claim``, when earlier changes were sent. The caller has ``file.appending``."""
        if file.has_deferred:
            await self._reintegrator.flush()
        await self.claim(file)

    async def claim_again(self, file: File) -> None:
        """As ``claim``, for bytes that were written under an exclusive promise. That promise lasts
        until its recall is answered. A new one would come only after those who wait for that
        answer.

        The caller holds the file's lock. So with deferred writes it cannot get a new promise, which
        comes only when they were sent: SESSION_EXPIRED."""
        if file.inode in self.unanswered:
            return
        if file.has_deferred and not self._attributes.claimed(file.inode):
            raise TideError(Code.SESSION_EXPIRED, f"inode {file.inode} is not held exclusively")
        await self.claim(file)

    async def _ask_attributes(self, inode: int) -> None:
        """Ask once. While another client changes the inode, nothing is promised."""

        def learn(reply: Node) -> None:
            self._metadata.absorb(reply.attributes, leased=reply.leased)

        await self._metadata.ask(inode, GetAttributes(inode), learn)

    async def ask_claim(self, inode: int) -> None:
        """Ask once for an exclusive promise.

        The first release refuses a request with more fields than it knows. So claims are ``scoped``
        only after one has been ``limited``, and its repetition has shown that this helps.
        """
        reintegrator = self._reintegrator

        def learn(reply: Claimed) -> bool:
            self._metadata.absorb(reply.attributes, leased=reply.leased)
            if reply.scope is not None:
                reintegrator.scopes_named()
            if reply.leased:
                self._attributes.claim(inode, reply.scope, limited=reply.limited)
                reintegrator.wanted()
            return reply.leased and reply.limited

        is_limited = await self._metadata.ask(inode, Claim(inode, reintegrator.is_scoped), learn)
        connection = self._attributes.connection
        is_untried = not reintegrator.is_scoped and self._tried_scoped_on != connection
        if is_limited and is_untried and reintegrator.enabled:
            self._tried_scoped_on = connection
            with suppress(TideError):
                await self._metadata.ask(inode, Claim(inode, scoped=True), learn)

    def confirm_in(self, nursery: trio.Nursery) -> None:
        """In modes that keep whole files, renew the promises of known inodes, many at a time. Then
        files whose copies are current are opened without a request."""
        if self._copies is not None:
            nursery.start_soon(self._confirm, self._copies)

    async def _confirm(self, copies: LocalCopies) -> None:
        connection = self._attributes.connection
        known = self._attributes.recent(CONFIRMED_AT_ONCE_MAX)
        known = list(dict.fromkeys(known + copies.inodes()))[:CONFIRMED_AT_ONCE_MAX]

        def learn(reply: Nodes) -> None:
            for attributes in reply.attributes:
                self._metadata.absorb(attributes, leased=reply.leased)

        for start in range(0, len(known), CONFIRMED_MAX):
            if connection != self._attributes.connection:
                return  # there is a newer connection
            with suppress(TideError):  # then each is asked for when it is used
                await then(self._meta.start(Confirm(known[start : start + CONFIRMED_MAX])), learn)

    async def _ask_content(self, file: File) -> None:
        """Ask for a promise together with the bytes, if these are in the inode."""
        held = self._metadata.version_held(file.inode)

        def learn(answer: tuple[Content, Buffer]) -> None:
            reply, content = answer
            self._metadata.absorb(reply.attributes, leased=reply.leased)
            self._metadata.learn_content(file, reply, content, held)

        asked = self._meta.start_exchange(GetContent(file.inode, held))
        await then(asked, learn, lambda error: self._metadata.failed(file.inode, error))
