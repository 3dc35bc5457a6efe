"""The feeds of the Overview page."""

from starlette.routing import Route

from .context import Context
from .feeds import polled


def routes(context: Context) -> list[Route]:
    """Register the feeds."""
    context.feeds.add("status", polled(context.admin.status, 1))
    return []
