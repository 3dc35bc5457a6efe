"""Queries the leader about chunkservers, and resolves their names."""

from collections.abc import Sequence

import msgspec

from ....fs.ids import ServerId, server_name
from ....fs.messages.chunkservers import UP, Chunkserver, ListChunkservers
from ....fs.messages.hello import CHUNKSERVER
from ....fs.messages.meta import GetStatus
from ...exits import Exit, Failure
from ..leader.leader_client import call_leader
from ..leader.target import Target


class ChunkserverReport(msgspec.Struct):
    """One chunkserver, as ``list --json`` prints it. ``state``: up, down, reporting (sending its
    chunk list), draining or empty."""

    name: str
    id: str
    host: str
    labels: list[str]
    state: str
    total_bytes: int
    free_bytes: int
    chunks: int


def reports(target: Target) -> list[ChunkserverReport]:
    """Report all chunkservers, beginning with those in the cluster directory."""
    target.learn_servers(call_leader(target, GetStatus()))
    names = target.servers(CHUNKSERVER)
    found = [
        ChunkserverReport(
            name=names.label(one.server),
            id=server_name(ServerId(one.server)),
            host=one.host,
            labels=list(one.labels),
            state=state_of(one),
            total_bytes=one.total_bytes,
            free_bytes=one.free_bytes,
            chunks=one.chunks,
        )
        for one in call_leader(target, ListChunkservers()).servers
    ]
    return sorted(
        found,
        key=lambda one: (
            not one.name,
            one.name.rpartition(":")[0],
            len(one.name),
            one.name,
            one.id,
        ),
    )


def state_of(one: Chunkserver) -> str:
    """The state as in ``ChunkserverReport``."""
    if one.state != UP or not one.draining:
        return one.state
    return "draining" if one.chunks else "empty"


def name_of(target: Target, server: int) -> str:
    """The name of a chunkserver, or its id."""
    return target.servers(CHUNKSERVER).name_of(server)


def find(target: Target, selectors: Sequence[str]) -> list[int]:
    """Resolve names, hosts, ids or id prefixes to chunkserver ids. Failure(USAGE) if one is unknown
    or ambiguous."""
    listed = [one.server for one in call_leader(target, ListChunkservers()).servers]
    target.learn_servers(call_leader(target, GetStatus()))
    names = target.servers(CHUNKSERVER)
    found: list[int] = []
    for selector in selectors:
        server = names.find(selector, listed, "is not a chunkserver of this cluster")
        if server in found:
            raise Failure(Exit.USAGE, f"{names.name_of(server)} is named twice")
        found.append(server)
    return found
