"""Incoming requests and notices, and how a handler answers them."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from ..codec import Buffer
from ..errors import Code, TideError
from ..messages.base import Message, Request
from .connection import NO_NUMBER, Mutation

if TYPE_CHECKING:
    from .peer import Peer


class Incoming(msgspec.Struct, eq=False):
    """A request of the other side: answer it once with ``reply`` or ``fail``, now or later.

    A notice has no answer; for a notice both do nothing.
    """

    _number: int
    request: Request[Any]
    payload: memoryview
    mutation: Mutation | None
    peer: "Peer"
    on_answer: "Callable[[Incoming, Message | TideError, Sequence[Buffer]], None] | None" = None
    """Called with the outcome and the payload of an answer (`fs/metrics/request_meter.py`)."""

    @property
    def is_notice(self) -> bool:
        """Whether no answer is expected."""
        return self._number == NO_NUMBER

    def reply(self, message: Message, payload: Sequence[Buffer] = ()) -> None:
        """Answer the request. Ignored when the connection is closed, or after another answer."""
        self.peer._answer(self._number, message, payload)
        if self.on_answer is not None:
            self.on_answer(self, message, payload)

    def fail(self, error: TideError) -> None:
        """Answer with an error."""
        self.peer._fail(self._number, error)
        if self.on_answer is not None:
            self.on_answer(self, error, ())


Handler = Callable[[Incoming], Awaitable[None] | None]
"""The handler of incoming requests. It is called in the read loop of the connection, so it must not
take long. It answers at once, keeps the ``Incoming`` for later, or returns an awaitable, which runs
in a separate task. A TideError that it raises is the answer. For a notice the error is logged,
once for each kind and code."""


async def no_requests(incoming: Incoming) -> None:
    """The handler of a side that only sends requests. It ignores notices."""
    if incoming.is_notice:
        return
    raise TideError(Code.UNKNOWN_METHOD, type(incoming.request).__name__)
