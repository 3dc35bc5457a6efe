"""Queries the leader about chunkservers, and resolves their names."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

import msgspec
import trio

from ....fs.errors import Code, TideError
from ....fs.ids import ServerId, server_name
from ....fs.messages.base import Message, Request
from ....fs.messages.chunkservers import UP, Chunkserver, Chunkservers, ListChunkservers
from ....fs.messages.hello import CHUNKSERVER
from ....fs.messages.meta import GetStatus
from ...console import echo
from ...exits import Exit, Failure
from ..leader.rpc_client import RpcClient, run_with_client
from ..leader.target import Target

R = TypeVar("R", bound=Message)
T = TypeVar("T")

ANSWER_TIMEOUT_MS = 60_000
"""The leader may need this long to determine whether a server holds the last replica of a chunk."""
POLL_MS = 500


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

    def as_builtins(self) -> Any:
        """Convert to JSON-compatible values."""
        return msgspec.to_builtins(self)


def call_leader(target: Target, request: Request[R]) -> R:
    """Send a request to the leader and return the reply. TideError if the leader refuses."""

    async def work(client: RpcClient) -> R:
        return await _query(target, client, request)

    return _run(target, work)


def watch(target: Target, is_over: Callable[[Chunkservers], bool], timeout_ms: float) -> None:
    """Poll the list of chunkservers until ``is_over`` returns True or the timeout expires."""

    async def work(client: RpcClient) -> None:
        with trio.move_on_after(timeout_ms / 1000):
            while True:
                if is_over(await _query(target, client, ListChunkservers())):
                    return
                await trio.sleep(POLL_MS / 1000)

    _run(target, work)


async def _query(target: Target, client: RpcClient, request: Request[R]) -> R:
    observer = target.observer(client)
    return await observer.call_leader(request, timeout_ms=ANSWER_TIMEOUT_MS, echo=echo)


def _run(target: Target, work: Callable[[RpcClient], Awaitable[T]]) -> T:
    try:
        return run_with_client(target.connection_settings, work)
    except TideError as error:
        if error.code is Code.UNKNOWN_METHOD:
            raise Failure(
                Exit.FAILURE, "the metaservers run an earlier release: upgrade them first"
            ) from None
        error.detail = target.with_names(error.detail)
        raise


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
