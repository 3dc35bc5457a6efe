"""The two ways in which administrative requests reach the leader.

Reads use connections that stay open and need no session, so polling adds nothing to the operation
log, and an idle or paused program delays nobody. Each change opens a session of its own.
"""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Protocol

import trio

from ....fs.errors import Code, TideError
from ....fs.messages.hello import ANY_CLUSTER
from ...admin.leader.batching import RequestSender
from ...admin.leader.group_view import GroupObserver, GroupView, no_leader_error
from ...admin.leader.leader_client import LeaderClient
from ...admin.leader.rpc_client import RpcClient
from ...admin.leader.session import open_session
from ...admin.leader.target import Target
from ..files.tree import Tree
from .file_session import open_files


class Route(Protocol):
    """The way to one cluster."""

    target: Target

    def observer(self) -> GroupObserver:
        """Return an observer of the group, without a check that the cluster answers."""
        ...

    async def reader(self) -> RequestSender:
        """Return a sender for requests that need no session."""
        ...

    def session(self) -> AbstractAsyncContextManager[RequestSender]:
        """Provide a sender for the requests of one change."""
        ...

    def files(self) -> AbstractAsyncContextManager[Tree]:
        """Provide a client for a change that copies file data."""
        ...


class Connection:
    """Implements ``Route`` for a program: follows the leader and the members of one cluster."""

    def __init__(self, target: Target, client: RpcClient, timeout_ms: int) -> None:
        self.target = target
        self.is_closed = False
        self._client = client
        self._timeout_ms = timeout_ms
        self._members: list[str] = []
        """The addresses of the members in the last view that had a leader."""
        self._has_answered = False
        self._observer, self._leader = self._observe_target()

    def observer(self) -> GroupObserver:
        self._refresh()
        return self._observer

    async def reader(self) -> RequestSender:
        await self._check_reachable()
        return self._leader

    @asynccontextmanager
    async def session(self) -> AsyncIterator[RequestSender]:
        await self._check_reachable()
        network = self._client.network
        async with open_session(
            self.target, self._addresses(), self._timeout_ms, network
        ) as session:
            self._check_cluster(session.cluster)
            yield session

    @asynccontextmanager
    async def files(self) -> AsyncIterator[Tree]:
        await self._check_reachable()
        network = self._client.network
        async with open_files(self.target, self._addresses(), self._timeout_ms, network) as tree:
            self._check_cluster(tree.clients.own.meta.cluster)
            yield tree

    def _addresses(self) -> list[str]:
        return [*dict.fromkeys([*self.target.metaserver_addresses(), *self._members])]

    def _check_cluster(self, cluster: str) -> None:
        if cluster != self._client.cluster:
            raise TideError(
                Code.WRONG_CLUSTER,
                f"another cluster answers at {self.target.name} now: check the address, and"
                " connect again",
            )

    async def _check_reachable(self) -> None:
        """Fail at once for a stopped local cluster, and for addresses that have never answered."""
        self._refresh()
        self.target.check_running()
        if self._has_answered:
            await trio.lowlevel.checkpoint()
        elif not (view := await self._observer.observe()).up():
            raise no_leader_error(view)

    def _refresh(self) -> None:
        """Read the cluster file again, because servers may have been added or removed."""
        if self.is_closed:
            raise ValueError(f"the connection to {self.target.name} is closed: connect again")
        before = self.target.cluster
        if before is not None and self.target.reopen().file != before.file:
            self._observer, self._leader = self._observe_target()

    def _observe_target(self) -> tuple[GroupObserver, LeaderClient]:
        observer = self.target.observer(self._client)
        observer.on_view = self._learn
        return observer, LeaderClient(observer, self._timeout_ms)

    def _learn(self, view: GroupView) -> None:
        """Remember the members, because the given address may fail, and the id of the cluster,
        because another cluster may take over an address."""
        answers = [one.status for one in view.members if one.status is not None]
        if answers and self._client.cluster == ANY_CLUSTER:
            self._client.cluster = answers[0].cluster
        self._has_answered |= bool(answers)
        if view.leader is not None:
            self._members = [at for one in view.members if one.server for at in one.addresses]
            self._observer.remembered = self._members
