"""Applies changes locally first, under write leases, and leaves them to the write-back log.

`write_leases.py` acquires the leases, and `client/modlog/reintegrate.py` sends the changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from ...fs.messages.base import Message
from ...fs.messages.meta import Change, Entry
from ...fs.messages.modlog import CREATING_CHANGES
from ..cache.dentries import Absence
from ..modlog.reintegrate import Reintegrator
from ..servers.future import then
from .metadata import Metadata
from .write_leases import WriteLeases

T = TypeVar("T")
R = TypeVar("R", bound=Message)


class LocalChanges:
    """Decides which changes are applied locally first."""

    def __init__(
        self, metadata: Metadata, write_leases: WriteLeases, reintegrator: Reintegrator
    ) -> None:
        self._metadata = metadata
        self._attributes = metadata.attributes
        self._write_leases = write_leases
        self._reintegrator = reintegrator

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

        def ask(_: object = None) -> Awaitable[Any]:
            return self._metadata.send(inode, request, learn, also, payload)

        def change(_: object = None) -> T | Awaitable[Any]:
            reply = self.change_locally(request, payload)
            return ask() if reply is None else learn(reply)

        acquiring = self._write_leases.before_change(request)
        return change() if acquiring is None else then(acquiring, change, ask)

    def change_locally(self, request: Change[R], payload: Sequence[bytes] = ()) -> R | None:
        """Apply a change locally first and return its reply; None if that is not possible."""
        reply = self._reintegrator.do(request, payload)
        if reply is None:
            self._write_leases.was_sent(getattr(request, "parent", 0))
        elif isinstance(request, CREATING_CHANGES):
            assert isinstance(reply, Entry)
            directory = self._attributes.get(reply.parent.inode)
            assert directory is not None, "it is under a write lease"
            self._metadata.absorb(reply.attributes, leased=True)
            self._attributes.grant_write_lease(reply.attributes.inode, directory.scope)
        return reply
