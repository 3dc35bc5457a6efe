"""Applies changes locally first, under write leases, and leaves them to the write-back log.

`write_leases.py` acquires the leases, and `client/modlog/reintegrate.py` sends the changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from ...fs.errors import TideError
from ...fs.messages.base import Message
from ...fs.messages.meta import Change, Entry, Lookup, Rename, Unlink
from ..cache.dentries import Absence
from ..coda.disconnected.records import entries_of
from ..modlog.reintegrate import Reintegrator
from ..servers.future import then
from .local_servers import LocalServers
from .metadata import Metadata
from .write_leases import WriteLeases

T = TypeVar("T")
R = TypeVar("R", bound=Message)


class LocalChanges:
    """Decides which changes are applied locally first."""

    def __init__(
        self,
        metadata: Metadata,
        write_leases: WriteLeases,
        reintegrator: Reintegrator,
        local: LocalServers | None,
    ) -> None:
        self._local = local
        self._metadata = metadata
        self._write_leases = write_leases
        self._reintegrator = reintegrator
        self.is_new = reintegrator.is_new

    def before_deletion(self, directory: int) -> Awaitable[None] | None:
        """Acquire leases on the ancestors of a directory under a write lease, because the trash
        records them. None: no lease is missing."""
        unleased = self._reintegrator.unleased_above(directory)
        return self._lease_ancestors(directory, unleased) if unleased else None

    async def _lease_ancestors(self, directory: int, unleased: int) -> None:
        def learn(reply: Entry) -> None:
            self._metadata.absorb(reply.parent, leased=reply.leased)
            self._metadata.absorb(reply.attributes, leased=reply.leased)
            self._metadata.is_in(reply.attributes.inode, reply.parent)

        tried = {0}
        with suppress(TideError):  # the deletion is then sent
            while unleased not in tried:
                tried.add(unleased)
                await self._metadata.send(unleased, Lookup(unleased, b".."), learn)
                unleased = self._reintegrator.unleased_above(directory)

    def change(
        self,
        inode: int,
        request: Change[R],
        learn: Callable[[R], T],
        also: Sequence[int | Absence | None] = (),
        payload: Sequence[bytes] = (),
    ) -> T | Awaitable[Any]:
        """Change ``inode``, and perhaps the inodes in ``also``: locally first if possible,
        otherwise on the servers."""
        changes_names = hasattr(request, "parent")
        acquiring = self._write_leases.before_change(request) if changes_names else None
        if acquiring is not None:
            return self._change_after(acquiring, inode, request, learn, also, payload)
        reply = self.change_locally(request, payload)
        if reply is None:
            return self._metadata.send(inode, request, learn, also, payload)
        return learn(reply)

    def _change_after(
        self,
        acquiring: Awaitable[object],
        inode: int,
        request: Change[R],
        learn: Callable[[R], T],
        also: Sequence[int | Absence | None],
        payload: Sequence[bytes],
    ) -> Awaitable[Any]:
        def send(_: object) -> Awaitable[Any]:
            return self._metadata.send(inode, request, learn, also, payload)

        def change(_: object) -> T | Awaitable[Any]:
            reply = self.change_locally(request, payload)
            return send(None) if reply is None else learn(reply)

        return then(acquiring, change, send)

    def change_locally(self, request: Change[R], payload: Sequence[bytes] = ()) -> R | None:
        """Apply a change locally first and return its reply; None if that is not possible."""
        # A restart must be able to ask the servers whether a file with kept writes was removed.
        if self._local is not None and isinstance(request, Unlink | Rename):
            removed = self._metadata.names.get(*entries_of(request)[-1])
            if isinstance(removed, int) and self._local.doubts.is_kept(removed):
                return None
        reply = self._reintegrator.do(request, payload)
        if reply is None:
            self._write_leases.was_sent(getattr(request, "parent", 0))
        return reply
