"""The Clients and Locks pages: their feeds, and the eviction of a client."""

import msgspec
from starlette.requests import Request
from starlette.routing import Route

from .context import Context
from .feeds import polled
from .web import body, post


class _Eviction(msgspec.Struct, forbid_unknown_fields=True):
    session: int
    yes: bool = False


def routes(context: Context) -> list[Route]:
    """The routes of both pages. Also registers their feeds."""
    admin = context.admin
    context.feeds.add("clients", polled(lambda feed: admin.list_clients()))
    context.feeds.add("locks", polled(lambda feed: admin.list_locks()))

    async def evict(request: Request) -> None:
        asked = await body(request, _Eviction)
        await admin.find_clients(str(asked.session))  # fails if the session has ended
        try:
            await admin.evict_clients([asked.session], yes=asked.yes)
        finally:
            context.feeds.refresh()

    return [post("/api/clients/evict", evict)]
