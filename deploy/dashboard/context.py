"""What the pages of one dashboard share."""

from dataclasses import dataclass

import trio

from ..admin.connection import AdminConnection
from ..api.admin.asynchronous import AsyncAdmin
from .feeds import Feeds


@dataclass(frozen=True)
class Context:
    """``connection`` has the target, and sends the requests for which ``admin`` has no operation.
    The tasks of ``nursery`` are cancelled when the dashboard ends."""

    admin: AsyncAdmin
    connection: AdminConnection
    feeds: Feeds
    nursery: trio.Nursery
