"""Runs the dashboard on a port of 127.0.0.1 until a signal arrives."""

import contextlib
import errno
import logging
import os
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import trio
from hypercorn.config import Config
from hypercorn.trio import serve
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ...fs.ports.clock import RealClock
from ...fs.ports.randomness import RealRandomness
from ..admin.connection import open_connection
from ..admin.tasks import background
from ..api.admin.asynchronous import AsyncAdmin
from ..terminal.exits import Exit, Failure
from ..terminal.interruption import SIGNALS
from .app import application
from .context import Context
from .feeds import Feeds
from .guard import DashboardSecret
from .web import BODY_BYTES_MAX

HOST = "127.0.0.1"
LEADER_TIMEOUT_S = 5
"""A user waits for each request, and can repeat it."""


def listen(port: int | None, default: int) -> socket.socket:
    """Listen on ``port``. Without one, listen on ``default``, or on any port if that is in use."""
    try:
        return socket.create_server((HOST, default if port is None else port))
    except OSError as error:
        is_taken = error.errno == errno.EADDRINUSE
        if is_taken and port is None:
            return listen(0, default)
        raise Failure(
            Exit.BUSY if is_taken else Exit.MISSING_PREREQUISITE,
            f"cannot listen on {HOST}:{default if port is None else port}:"
            f" {os.strerror(error.errno or errno.EIO)}; choose another port with --port",
        ) from None


async def run(
    source: str, listener: socket.socket, *, allow_changes: bool, on_ready: Callable[[str], None]
) -> None:
    """Serve until SIGINT, SIGTERM or SIGHUP. ``on_ready`` receives the URL with the secret."""
    secret = DashboardSecret(RealRandomness(), RealClock())
    address = listener.getsockname()
    config = Config()
    config.errorlog = logging.getLogger(__name__)
    config.include_server_header = False
    config.h11_max_incomplete_size = BODY_BYTES_MAX  # a query may have the path of a deep file
    under_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    ending = [number for number in SIGNALS if number != signal.SIGHUP or not under_nohup]
    async with open_connection(source, timeout=LEADER_TIMEOUT_S) as connection:
        with trio.open_signal_receiver(*ending) as signals:
            async with background() as nursery:
                context = Context(AsyncAdmin(connection), connection, Feeds(nursery), nursery)
                app = application(context, secret, allow_changes=allow_changes)
                config.bind = [f"fd://{os.dup(listener.fileno())}"]
                await nursery.start(serve, cast(Any, partial(_closing_unfinished, app)), config)
                try:
                    on_ready(f"http://{HOST}:{address[1]}/?secret={secret.text}")
                    await anext(signals)
                finally:
                    nursery.cancel_scope.cancel()
                    _shut_down_sockets(address)


async def _closing_unfinished(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Close the connection of a response that ends early, so that its reader does not wait for the
    rest. Hypercorn 0.19 leaves it open (``_maybe_recycle`` in hypercorn/protocol/h11.py)."""
    is_unfinished = False

    async def noting(message: Message) -> None:
        nonlocal is_unfinished
        await send(message)
        is_unfinished = message["type"] == "http.response.start" or message.get("more_body", False)

    try:
        await app(scope, receive, noting)
    finally:
        if is_unfinished:
            _shut_down_sockets(scope["server"], scope["client"])


def _shut_down_sockets(address: tuple[str, int], peer: tuple[str, int] | None = None) -> None:
    """Shut down the connections to an address, or only that of a ``peer``. Hypercorn shields each
    send from cancellation (hypercorn/trio/tcp_server.py), so a paused download or a frozen tab
    would prevent the exit."""
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if not os.readlink(f"/proc/self/fd/{name}").startswith("socket:"):
                continue
            with socket.socket(fileno=os.dup(int(name))) as connection:
                if connection.getsockname() == address and peer in (connection.getpeername(), None):
                    connection.shutdown(socket.SHUT_RDWR)
