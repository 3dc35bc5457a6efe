"""Runs the library for a command, and converts its results for ``--json``."""

import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, TypeVar

from ...admin.leader.batching import RequestSender
from ...admin.leader.group_view import LEADER_TIMEOUT_MS, GroupObserver
from ...admin.leader.leader_client import LeaderClient
from ...admin.leader.rpc_client import RpcClient, run_with_client, with_client
from ...admin.leader.session import Session, in_session
from ...admin.leader.target import Target
from ...admin.library_errors import command_errors
from ..files.tree import Tree
from .asynchronous import AsyncAdmin
from .file_session import open_files

T = TypeVar("T")


class CommandRoute:
    """Implements ``Route`` for a command. With a session, all requests use that session."""

    def __init__(self, target: Target, client: RpcClient, session: Session | None) -> None:
        self.target = target
        self._network = client.network
        self._observer = target.observer(client)
        self._sender = session or LeaderClient(self._observer)

    def observer(self) -> GroupObserver:
        return self._observer

    async def reader(self) -> RequestSender:
        return self._sender

    @asynccontextmanager
    async def session(self) -> AsyncIterator[RequestSender]:
        yield self._sender

    def files(self) -> AbstractAsyncContextManager[Tree]:
        addresses = self.target.metaserver_addresses()
        return open_files(self.target, addresses, LEADER_TIMEOUT_MS, self._network)


def with_session(target: Target, work: Callable[[AsyncAdmin], Awaitable[T]]) -> T:
    """Run ``work`` in one session, and return its result."""

    async def run(session: Session) -> T:
        return await with_client(
            target.connection_settings,
            lambda client: work(AsyncAdmin(CommandRoute(target, client, session))),
        )

    with command_errors():
        return in_session(target, run)


def without_session(target: Target, work: Callable[[AsyncAdmin], Awaitable[T]]) -> T:
    """Run ``work``, which does not change the file system, and return its result."""
    with command_errors():
        return run_with_client(
            target.connection_settings,
            lambda client: work(AsyncAdmin(CommandRoute(target, client, None))),
        )


def as_json_fields(result: Any, **keys: str) -> dict[str, Any]:
    """The fields of a result. ``keys``: the JSON key of each field whose name differs."""
    return {keys.get(name, name): value for name, value in dataclasses.asdict(result).items()}
