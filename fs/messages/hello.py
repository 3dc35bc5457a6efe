"""The handshake: the role, cluster and protocol version of both sides.

``Hello`` and ``Refusal`` are frozen: all releases read them, to tell each other why they cannot
work together. Their fields, and the frames that carry them, never change.
"""

from .base import Message

METASERVER = "metaserver"
CHUNKSERVER = "chunkserver"
CLIENT = "client"
ROLES = (METASERVER, CHUNKSERVER, CLIENT)

ANY_CLUSTER = ""
"""Sent by a client that does not know the id of the cluster. It accepts the id of the server."""


class Hello(Message):
    """The first message of the side that connected. Both versions are its protocol version, except
    in releases up to 0.7, which state a range and no ``release``."""

    version_min: int
    version_max: int
    cluster: str
    role: str
    server: int  # the id of the sender, 0 for a client
    release: str = ""


class Welcome(Message):
    """The answer of the side that accepted the connection."""

    version: int
    cluster: str
    role: str
    server: int
    credits: int  # how many requests may be in flight on this connection


class Refusal(Message):
    """The reason for a refusal, sent instead of Welcome or as the last frame of a connection."""

    code: int
    detail: str
