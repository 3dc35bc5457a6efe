"""The network port: byte streams between addresses; no call blocks the process.

Addresses are ``unix:/path`` and ``tcp:host:port``. The RPC code passes whole frames to each
``send_nowait``. The simulator may delay, drop or duplicate what one call sent; a real stream never
does.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

from ..codec import Buffer


class Speaker(NamedTuple):
    """Who the other side has proved to be: a process with this ``role`` in ``cluster``. ``number``:
    the id of a server, or of what allows a client in. ``machine``: for a server on a machine that
    was let in, the number of its access; 0: it is on the machine that has the authority."""

    cluster: str
    role: str
    number: int
    machine: int = 0


STRANGER = Speaker("", "", 0)
"""The other side has proved nothing, though others do so on such connections."""


class Stream(Protocol):
    """One connection."""

    speaker: Speaker | None
    """None: on such connections nobody has to prove anything."""

    def receive_nowait(self, buffer: memoryview) -> int | None:
        """Read into ``buffer``; returns the number of bytes. 0: end of the stream. None: nothing
        has arrived.

        TideError(DISCONNECTED) when the connection is broken.
        """
        ...

    async def wait_readable(self, read: Callable[[], bool] | None = None) -> None:
        """Return when something may have arrived.

        In place of returning, a stream may call ``read`` in a round (`rounds.py`) and go on
        waiting, for as long as that returns True. This saves waking the task.
        """
        ...

    def send_nowait(self, buffers: Sequence[Buffer]) -> int:
        """Send; returns how many bytes were accepted, maybe 0. TideError(DISCONNECTED) as above."""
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
        """Run ``handle`` in a task of its own for each connection, until cancelled.

        After ``close`` it returns when the last connection has ended.
        """
        ...

    def close(self) -> None:
        """Accept no more connections. Open ones continue."""
        ...


class Network(Protocol):
    """Connections to other processes."""

    async def connect(self, address: str) -> Stream:
        """Connect to the address of a host that answers first. TideError(DISCONNECTED) names the
        address and the reason."""
        ...

    async def listen(self, address: str) -> Listener:
        """Listen on all addresses of a host. TideError(INVALID) has reason and remedy."""
        ...
