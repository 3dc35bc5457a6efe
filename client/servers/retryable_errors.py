"""Classifies requests, and the errors after which they are retried. Pure."""

from typing import Any

from ...fs.errors import Code
from ...fs.messages.base import METHODS, Request
from ...fs.messages.locks import SetLock, Unlock, Withdraw
from ...fs.messages.meta import (
    Change,
    Compound,
    Create,
    CreateUnnamed,
    Entry,
    Node,
    Open,
)

REPEATED = frozenset(
    {
        *(Code.DISCONNECTED, Code.NOT_LEADER, Code.SESSION_EXPIRED),
        *(Code.BUSY, Code.UNAVAILABLE, Code.TIMED_OUT),
    }
)
"""After these errors a request is sent again. All others are final."""

IN_DOUBT = frozenset({Code.TIMED_OUT, Code.DISCONNECTED, Code.NOT_LEADER, Code.UNAVAILABLE})
"""After these errors a change is in doubt: it may have been executed, or may yet be."""

WITHOUT_TIMEOUT = (SetLock, Unlock, Withdraw)
"""Requests without a timeout, because their outcome must be known. The caller of a lock has its own
timeout."""


def is_change(request: Request[Any]) -> bool:
    """Whether the request is, or contains, a change."""
    if isinstance(request, Compound):
        return any(issubclass(METHODS[step.method], Change) for step in request.steps)
    return isinstance(request, Change)


def opens(request: Request[Any]) -> bool:
    """Whether the request opens an inode on the server."""
    return isinstance(request, Open | CreateUnnamed) or (
        isinstance(request, Create) and request.open
    )


def opened_inode(request: Request[Any], reply: object) -> int:
    """The inode that an opening request has opened."""
    if isinstance(request, Open):
        return request.inode
    assert isinstance(reply, Entry | Node), reply
    return reply.attributes.inode
