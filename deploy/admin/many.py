"""Batches small read requests to the leader into compounds, one round trip each."""

from collections.abc import Sequence
from typing import Protocol, TypeVar

from ...fs.errors import Code, TideError
from ...fs.limits import STEPS_MAX
from ...fs.messages.base import Message, Request, as_known, as_sent, reply_type
from ...fs.messages.meta import Compound, Step

R = TypeVar("R", bound=Message)

_NOT_THERE = frozenset({Code.STALE_HANDLE, Code.NO_ENTRY})


class RequestSender(Protocol):
    """Sends requests to the leader."""

    async def ask(self, request: Request[R]) -> R: ...


async def ask_each(leader_client: RequestSender, requests: Sequence[Request[R]]) -> list[R | None]:
    """Return the reply to each read request, or None where its inode does not exist. TideError for
    any other error."""
    replies: list[R | None] = []
    while part := requests[len(replies) : len(replies) + STEPS_MAX]:
        steps = [Step(one.METHOD, list(as_sent(one))) for one in part]
        done = await leader_client.ask(Compound(steps))
        for request, outcome in zip(part, done.outcomes, strict=False):
            kind = reply_type(type(request))
            replies.append(as_known(kind, outcome.fields))
        if done.code in _NOT_THERE:
            replies.append(None)
        elif done.code:
            raise TideError(Code(done.code), done.detail)
    return replies
