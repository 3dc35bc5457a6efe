"""What the pages of one dashboard share."""

from dataclasses import dataclass

import trio

from ..admin.api.asynchronous import AsyncAdmin
from ..admin.api.connection import Connection
from .feeds import Feeds


@dataclass(frozen=True)
class Context:
    """``connection`` has the target, and sends the requests for which ``admin`` has no operation.
    The tasks of ``nursery`` are cancelled when the dashboard ends."""

    admin: AsyncAdmin
    connection: Connection
    feeds: Feeds
    nursery: trio.Nursery
