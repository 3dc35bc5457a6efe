"""Locations: servers with their addresses, and chunks with their replicas."""

from .base import Message


class ServerAddress(Message):
    """A server and its addresses, ``unix:/path`` or ``tcp:host:port``, the best one first."""

    server: int
    host: str  # the name of the machine; a ``unix:`` address works only on that machine
    addresses: list[str]


class ChunkLocation(Message):
    """One chunk of a file. ``replicas`` has the primary, then the others in chain order."""

    index: int  # of the chunk within the file
    handle: int
    version: int
    replicas: list[ServerAddress]
    fresh: bool  # reserved and not yet committed: it may not exist on any chunkserver
    prefix_bytes: int = 0
    """If ``replicas`` is empty only because a truncation could not be applied, as to a shared chunk
    on full disks: the length of the valid data on ``prefix_replicas``. Zeros follow it."""
    prefix_replicas: tuple[ServerAddress, ...] = ()
