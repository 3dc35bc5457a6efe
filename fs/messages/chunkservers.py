"""Requests about chunkservers, from commands to the leader (method numbers 0x09..)."""

from .base import Done, Message, Request, method

UP, DOWN, REPORTING = "up", "down", "reporting"


class Chunkserver(Message):
    """One chunkserver as the leader sees it. ``state``: UP, DOWN, or REPORTING: it has not told yet
    which replicas it has. ``chunks``: so many are known. ``draining``: they are to be moved to
    others."""

    server: int
    host: str
    labels: tuple[str, ...]
    state: str
    draining: bool
    total_bytes: int
    free_bytes: int
    chunks: int


class Chunkservers(Message):
    """All of them, by id. ``domain_label``: which label keeps copies apart. ``obstacle``: why those
    that are to be emptied cannot be; empty: nothing is in the way."""

    servers: list[Chunkserver]
    domain_label: str
    obstacle: str


@method(0x0901)
class ListChunkservers(Request[Chunkservers]):
    """All chunkservers with their labels and their use."""


@method(0x0902)
class DrainChunkservers(Request[Done]):
    """Move all replicas of these to others, from now on until ``undo``. The cluster remembers it.

    IN_USE says why that could not end: there is no room, or there would be too few servers.
    """

    servers: list[int]
    undo: bool = False


@method(0x0903)
class ForgetChunkservers(Request[Done]):
    """These are gone for good. ``check_only``: only say whether that is possible, also while they
    still run.

    IN_USE: one of them runs and is not empty; or it has, or may have, the last copy of
    something.
    """

    servers: list[int]
    check_only: bool = False
