"""The state that all operations of one connection share, from its opening to its end."""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple, Protocol, runtime_checkable

import trio

from ...fs.attributes import referral_epoch
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.ports.randomness import Randomness
from ..client import Client
from ..modes import Mode
from ..salvage.changes import quoted
from ..salvage.record import first_names
from .clients import Clients, open_clients
from .clusters import Clusters, ConnectedCluster, MemberOpener
from .errors import os_error
from .fence import Fence
from .paths import MISSING, AnyPath, Follow, PathRoot, ResolvedPath, StaleRootError, Walker


class View(NamedTuple):
    """What a connection shows. ``mode`` overrides the consistency modes of directories."""

    root: int = ROOT
    mode: str | None = None
    read_only: bool = False
    follow_symlinks: bool = True


@runtime_checkable
class _Written(Protocol):
    """An ``AsyncFile``."""

    def _save_last_writes(self, cause: TideError) -> dict[bytes, int]: ...


class ConnectedTree:
    """The files below one root. ``clients`` and ``vfs`` belong to the home cluster, so an operation
    on a path uses those of its ``ResolvedPath``."""

    def __init__(
        self, clusters: Clusters, view: View, nursery: trio.Nursery, randomness: Randomness
    ) -> None:
        """``nursery`` must stay open until ``close`` has returned."""
        self.clusters = clusters
        self.clients = clusters.home.clients
        self.vfs = clusters.home.vfs
        self.nursery = nursery
        self.randomness = randomness
        self.root = PathRoot(clusters.home, view.root)
        self.top = view.root
        """The directory of the home cluster in which the path of the root was resolved."""
        self.is_closed = False
        self._walker = Walker(clusters, follows=view.follow_symlinks)
        self._forced_mode = view.mode
        self._root_mode = ""
        self._find_root: Callable[[], Awaitable[ResolvedPath]] | None = None

    def retain_anchors(self) -> None:
        """See ``Walker.anchors``."""
        self._walker.anchors = {}

    async def change_root(
        self, top: int, path: AnyPath, find_top: Callable[[], Awaitable[int]]
    ) -> None:
        """Make a directory below ``top`` the root. After a move of its volume, the path is resolved
        again, in the result of ``find_top``."""

        async def find(known_top: int | None = None) -> ResolvedPath:
            start = PathRoot(self.clusters.home, known_top or await find_top())
            place = await self._walker.walk_once(start, path)
            place.existing_directory()
            return place

        self.top = top
        self._find_root = find
        try:
            self._set_root(await find(top))
        except TideError as error:
            if not error.data.is_moved:
                raise
            self._set_root(await find())

    def _set_root(self, place: ResolvedPath) -> None:
        self.root = PathRoot(place.cluster, place.existing().inode)
        self._root_mode = _mode_set_at(place._replace(found=None))

    async def walk(self, path: AnyPath, follow: Follow = Follow.ALWAYS) -> ResolvedPath:
        """Resolve a path. Only its last name may be missing."""
        root = self.root
        try:
            return await self._walker.walk(root, path, follow)
        except StaleRootError as error:
            place = await self._root_by_path()
            # Once the source has removed its retained copy, it does not know of the move.
            if place is None or not (error.data.is_moved or place.cluster.id != root.cluster.id):
                raise
        self._set_root(place)
        return await self._walker.walk(self.root, path, follow)

    async def _root_by_path(self) -> ResolvedPath | None:
        """None if the root is missing, which must not look like a missing file."""
        try:
            return None if self._find_root is None else await self._find_root()
        except FileNotFoundError:
            return None
        except TideError as error:
            if error.code not in MISSING:
                raise
            return None

    async def resolve(self, path: AnyPath, *, follow_symlinks: bool = True) -> ResolvedPath:
        """Resolve a path that must exist."""
        place = await self.walk(path, Follow.ALWAYS if follow_symlinks else Follow.WITH_SLASH)
        place.existing()
        return place

    def mode_at(self, place: ResolvedPath) -> str:
        """The name of the consistency mode that is set (`docs/spec/modes.md`); empty if none is."""
        return self._forced_mode or _mode_set_at(place) or self._root_mode

    async def close(self) -> None:
        """Close all files and sessions. Raises OSError if data is lost, which includes the data of
        open files if the servers are unreachable."""
        self.is_closed = True
        failures: list[OSError] = []
        resources = (resource for cluster in self.clusters.all() for resource in cluster.resources)
        files = [resource for resource in resources if isinstance(resource, _Written)]

        async def close_resource(resource: trio.abc.AsyncResource) -> None:
            try:
                await resource.aclose()
            except OSError as error:
                failures.append(error)

        async def give_up(scope: trio.CancelScope) -> None:
            cause = await self.clusters.wait_unreachable()
            clients = [cluster.clients for cluster in self.clusters.all()]
            paths = [path for one in clients for path in one.unsent_paths()]
            report(cause, paths, sum(one.unwritten_bytes for one in clients))
            scope.cancel()

        def report(cause: str, paths: list[bytes], lost_bytes: int) -> None:
            saved = Counter[bytes]()
            for file in files:
                saved.update(file._save_last_writes(TideError(Code.DISCONNECTED, cause)))
            if lost_bytes := lost_bytes + saved.total():
                detail = (
                    f"{lost_bytes:,} bytes written to files that were still open are lost: {cause}."
                    f" Check {first_names(map(quoted, [*paths, *saved]))}, and see `tidefs salvage`"
                )
                failures.append(os_error(TideError(Code.DISCONNECTED, detail)))

        async with trio.open_nursery() as closing:
            closing.start_soon(give_up, closing.cancel_scope)
            try:
                async with trio.open_nursery() as nursery:
                    for cluster in self.clusters.all():
                        for resource in cluster.resources:
                            nursery.start_soon(close_resource, resource)
            finally:
                report("the connection was closed first", [], 0)
                failures += map(os_error, await self.clusters.close())
            closing.cancel_scope.cancel()
        if failures:
            raise failures[0]


def _mode_set_at(place: ResolvedPath) -> str:
    path = reversed([*(directory.attributes for directory in place.directories), place.found])
    return next(
        (
            attributes.caching
            for attributes in path
            if attributes and attributes.caching and not referral_epoch(attributes)
        ),
        "",
    )


@asynccontextmanager
async def open_tree(
    open_client: Callable[[trio.Nursery, Mode], Awaitable[Client]],
    view: View,
    randomness: Randomness,
    open_member: MemberOpener | None = None,
) -> AsyncIterator[ConnectedTree]:
    """The tasks of the clients are shielded, so that a cancelled application still closes its
    files. An error is raised outside the nursery, to avoid an exception group."""
    failure: BaseException | None = None
    async with trio.open_nursery() as nursery:
        # A cancelled ``start`` waits for the end of its task (_TaskStatus.started in
        # trio/_core/_run.py), and no cancellation ends this task.
        with trio.CancelScope(shield=True):
            tasks: trio.Nursery = await nursery.start(_hold_shielded_tasks)
        try:
            clients = await _clients(partial(open_client, tasks))
            view = view._replace(root=clients.own.meta.access.now.volume or view.root)
            home = ConnectedCluster(clients, read_only=view.read_only, is_home=True)
            tree = ConnectedTree(Clusters(home, open_member, tasks), view, tasks, randomness)
            try:
                yield tree
            finally:
                with trio.CancelScope(shield=True):
                    await tree.close()
        except BaseException as error:
            failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _clients(open_client: Callable[[Mode], Awaitable[Client]]) -> Clients:
    try:
        return await open_clients(open_client, Fence())
    except TideError as error:
        raise os_error(error) from error


async def _hold_shielded_tasks(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.shield = True
        task_status.started(nursery)
        await trio.sleep_forever()
