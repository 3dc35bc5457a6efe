"""The handshake: the role, cluster and protocol versions of both sides."""

from .base import Message

METASERVER = "metaserver"
CHUNKSERVER = "chunkserver"
CLIENT = "client"
ROLES = (METASERVER, CHUNKSERVER, CLIENT)

ANY_CLUSTER = ""
"""Sent by a client that does not know the id of the cluster. It accepts the id of the server."""


class Hello(Message):
    """The first message of the side that connected."""

    version_min: int
    version_max: int
    cluster: str
    role: str
    server: int  # the id of the sender, 0 for a client


class Welcome(Message):
    """The answer of the side that accepted the connection, with the protocol version to use."""

    version: int
    cluster: str
    role: str
    server: int
    credits: int  # how many requests may be in flight on this connection


class Refusal(Message):
    """The reason for a refusal, sent instead of Welcome or as the last frame of a connection."""

    code: int
    detail: str
