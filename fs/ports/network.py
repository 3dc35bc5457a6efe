"""The network port: byte streams between addresses; no call blocks the process.

Addresses are ``unix:/path`` and ``tcp:host:port``. The RPC code passes whole frames to each
``send_nowait``. The simulator may delay, drop or duplicate what one call sent; a real stream never
does.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

from ..codec import Buffer
from ..errors import TideError


class Principal(NamedTuple):
    """The authenticated identity of a peer: a process with this ``role`` in ``cluster``.

    ``number``: the id of a server, or the access number of a client. ``machine``: for a server on
    an enrolled machine, that machine's access number; 0 on the machine that holds the authority.
    """

    cluster: str
    role: str
    number: int
    machine: int = 0


UNAUTHENTICATED = Principal("", "", 0)
"""A peer that has not authenticated, on a connection that uses authentication."""


class UnresolvedError(TideError):
    """A host name has no known address. This says nothing about the server."""


class NotListeningError(TideError):
    """No process listens at a Unix socket or a loopback address, so no network is at fault."""


class HungUpError(TideError):
    """The other machine has closed or reset the connection, so it was reachable."""


class Stream(Protocol):
    """One connection."""

    principal: Principal | None
    """The peer's identity. None on a connection that does not use authentication."""

    def receive_nowait(self, buffer: memoryview) -> int | None:
        """Read into ``buffer``; returns the number of bytes. 0: end of the stream. None: nothing
        has arrived.

        TideError(DISCONNECTED) when the connection is broken; ``HungUpError`` if by the other side.
        """
        ...

    async def wait_readable(self, read: Callable[[], bool] | None = None) -> None:
        """Wait until data may have arrived.

        Instead of returning, a stream may call ``read`` in a round (`rounds.py`) and continue to
        wait, for as long as ``read`` returns True. This avoids waking the task.
        """
        ...

    def send_nowait(self, buffers: Sequence[Buffer]) -> int:
        """Send, and return the number of bytes accepted, possibly 0. Raises DISCONNECTED."""
        ...

    async def wait_writable(self) -> None: ...

    def close(self) -> None:
        """Close the stream. Tasks that wait for it get TideError(DISCONNECTED)."""
        ...

    @property
    def remote(self) -> str:
        """The name of the other side in messages."""
        ...


class Listener(Protocol):
    """An address that accepts connections."""

    @property
    def address(self) -> str:
        """The address; if port 0 was requested, with the chosen port."""
        ...

    async def accept_forever(self, handle: Callable[[Stream], Awaitable[None]]) -> None:
        """Run ``handle`` in a separate task for each connection, until cancelled.

        After ``close``, returns when the last connection has ended.
        """
        ...

    def close(self) -> None:
        """Accept no more connections. Open ones continue."""
        ...


class Network(Protocol):
    """Connections to other processes."""

    async def connect(self, address: str) -> Stream:
        """Connect to the host's address that answers first. Raises DISCONNECTED, which names the
        address and the cause."""
        ...

    async def listen(self, address: str) -> Listener:
        """Listen on all addresses of a host. Raises INVALID with cause and remedy."""
        ...
