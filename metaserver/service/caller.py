"""What a request handler knows about the sender of its request."""

from typing import NamedTuple

from ...fs.rpc.peer import Mutation, Peer


class Caller(NamedTuple):
    """The sender of a request, and the identity by which a retried change is recognised."""

    peer: Peer
    mutation: Mutation | None
