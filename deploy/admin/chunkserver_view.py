"""The chunkservers as the leader sees them, by their names in the folder of a cluster."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

import msgspec
import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.base import Message, Request
from ...fs.messages.chunkservers import UP, Chunkserver, Chunkservers, ListChunkservers
from ...fs.messages.hello import CHUNKSERVER
from ..console import say
from ..exits import Exit, Failure
from .rpc_client import RpcClient, run_with_client
from .target import ID_PREFIX_MIN, Target

R = TypeVar("R", bound=Message)
T = TypeVar("T")

ANSWER_TIMEOUT_MS = 60_000
"""Whether a server has the last copy of something may take the leader some time to find out."""
POLL_MS = 500


class ChunkserverReport(msgspec.Struct):
    """One chunkserver, as ``list --json`` prints it. ``state``: up, down, reporting (which chunks
    it has), draining or empty."""

    name: str
    id: str
    host: str
    labels: list[str]
    state: str
    total_bytes: int
    free_bytes: int
    chunks: int

    def as_builtins(self) -> Any:
        """For JSON."""
        return msgspec.to_builtins(self)


def ask(target: Target, request: Request[R]) -> R:
    """The answer of the leader. TideError: it refuses, and says why."""

    async def work(client: RpcClient) -> R:
        return await _ask(target, client, request)

    return _run(target, work)


def watch(target: Target, is_over: Callable[[Chunkservers], bool], timeout_ms: float) -> None:
    """Look at all chunkservers until ``is_over`` says so, or the time is."""

    async def work(client: RpcClient) -> None:
        with trio.move_on_after(timeout_ms / 1000):
            while True:
                if is_over(await _ask(target, client, ListChunkservers())):
                    return
                await trio.sleep(POLL_MS / 1000)

    _run(target, work)


async def _ask(target: Target, client: RpcClient, request: Request[R]) -> R:
    observer = target.observer(client)
    return await observer.of_leader(request, timeout_ms=ANSWER_TIMEOUT_MS, say=say)


def _run(target: Target, work: Callable[[RpcClient], Awaitable[T]]) -> T:
    try:
        return run_with_client(target.way, work)
    except TideError as error:
        if error.code is Code.UNKNOWN_METHOD:
            raise Failure(
                Exit.WRONG, "the metaservers run an earlier release: replace it first"
            ) from None
        error.detail = target.with_names(error.detail)
        raise


def reports(target: Target) -> list[ChunkserverReport]:
    """All chunkservers, those in the folder first."""
    names = names_in(target)
    found = [
        ChunkserverReport(
            name=names.get(one.server, ""),
            id=server_name(ServerId(one.server)),
            host=one.host,
            labels=list(one.labels),
            state=_state(one),
            total_bytes=one.total_bytes,
            free_bytes=one.free_bytes,
            chunks=one.chunks,
        )
        for one in ask(target, ListChunkservers()).servers
    ]
    return sorted(found, key=lambda one: (not one.name, len(one.name), one.name, one.id))


def _state(one: Chunkserver) -> str:
    if one.state != UP or not one.draining:
        return one.state
    return "draining" if one.chunks else "empty"


def names_in(target: Target) -> dict[int, str]:
    """The names of the chunkservers in the folder by id."""
    if target.cluster is None:
        return {}
    return {one.server: one.name for one in target.cluster.file.of(CHUNKSERVER)}


def name_of(target: Target, server: int) -> str:
    """The name of a chunkserver in the folder, or its id."""
    return names_in(target).get(server) or server_name(ServerId(server))


def find(target: Target, words: Sequence[str]) -> list[int]:
    """The ids of chunkservers by name, id, or the beginning of an id. Failure(USAGE): none or more
    than one has it."""
    listed = [one.server for one in ask(target, ListChunkservers()).servers]
    known = list(dict.fromkeys([*names_in(target), *listed]))
    found: list[int] = []
    for word in words:
        fits = [one for one in known if name_of(target, one) == word] or [
            one
            for one in known
            if len(word) >= ID_PREFIX_MIN and server_name(ServerId(one)).startswith(word.lower())
        ]
        if len(fits) != 1:
            there = ", ".join(name_of(target, one) for one in known)
            why = "is the beginning of several ids" if fits else "is no chunkserver of this cluster"
            raise Failure(Exit.USAGE, f"{word} {why}; there are: {there}")
        if fits[0] in found:
            raise Failure(Exit.USAGE, f"{name_of(target, fits[0])} is named twice")
        found += fits
    return found
