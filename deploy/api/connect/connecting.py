"""``tidefs.connect`` and ``tidefs.connect_async``: the arguments, the identity, the root."""

import errno
import math
import os
import shutil
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Self

import trio

from ....client.api.async_file_system import AsyncFileSystem
from ....client.api.clients import CLOSE_TO_OPEN, Clients, open_clients, options_for
from ....client.api.clusters import ConnectedCluster, ConnectedMember
from ....client.api.connection import BlockingConnection
from ....client.api.errors import connection_errors, os_error, os_errors
from ....client.api.fence import Fence
from ....client.api.file_system import FileSystem
from ....client.api.loop import check_trio
from ....client.api.tree import ConnectedTree, View, open_tree
from ....client.cache_format import QUARANTINE
from ....client.client import Client, Identity, hold_tasks, open_client
from ....client.modes import MODE_NAMES, Mode, canonical_name
from ....client.options import parse_disk_cache_size
from ....client.salvage.store import SalvageStore
from ....client.servers.counters import DiskCacheCounters
from ....client.servers.disk_cache import DiskCache
from ....client.wholefile.cache_dir import (
    CONNECTIONS,
    IDENTITY,
    has_lost_changes,
    make_default,
    parent_directory,
)
from ....fs.access.keyring import Keyring, Limits, client_network, keyring_directory
from ....fs.covered_directory import reachable
from ....fs.errors import Code, ErrorData, TideError
from ....fs.ids import ROOT
from ....fs.imports import on_demand
from ....fs.limits import API_CONNECT_TIMEOUT_MS, DISK_CACHE_BYTES, SOFT_TIMEOUT_MS
from ....fs.messages.hello import ANY_CLUSTER
from ....fs.messages.referrals import ListMoves, Location, Phase
from ....fs.messages.volumes import ListVolumes
from ....fs.ports import reactor
from ....fs.ports.disk_real import RealDisk
from ....fs.ports.network_real import wait_resolved
from ....fs.ports.real import real_ports
from ....fs.process.process import file_limit, locked
from ...admin.leader.opening import open_target
from ...admin.leader.target import Target, readdressed
from ...admin.library_errors import library_errors
from ...terminal.exits import Failure
from .urls import is_url, split_url

if TYPE_CHECKING:
    from ....fs.ports import cache_files_real
    from ...admin.leader import member_clusters
else:
    member_clusters = on_demand("...admin.leader.member_clusters", __package__)
    cache_files_real = on_demand("....fs.ports.cache_files_real", __package__)


class Settings(NamedTuple):
    """All that is needed to connect again. A token is not: it was exchanged for an identity."""

    source: str
    root: str
    volume: str | None
    mode: str | None
    read_only: bool
    timeout: float | None
    connect_timeout: float
    host: str | None
    top: int | None = None
    """The inode in which the first connection has resolved ``root``. The access determines it."""
    follow_symlinks: bool = True
    disk_cache: str | None = None
    disk_cache_bytes: int = DISK_CACHE_BYTES

    def with_disk_cache(
        self, directory: str | os.PathLike[str] | None, size: int | str | None
    ) -> Self:
        """The settings with these arguments of ``connect``. Raises ValueError."""
        if directory is None and size is not None:
            raise ValueError("disk_cache_size needs disk_cache, the directory of the cache")
        try:
            size_bytes = DISK_CACHE_BYTES if size is None else parse_disk_cache_size(str(size))
        except TideError as error:
            raise ValueError(f"disk_cache_size: {error.detail}") from None
        return self._replace(disk_cache=disk_cache_path(directory), disk_cache_bytes=size_bytes)

    def checked(self) -> Self:
        """The settings with the path of a URL as their root, and the canonical name of the mode.
        Raises ValueError."""
        if self.mode is not None and self.mode not in MODE_NAMES:
            raise ValueError(f"mode {self.mode!r} is unknown; use one of {', '.join(MODE_NAMES)}")
        _check_seconds("connect_timeout", self.connect_timeout)
        if self.timeout is not None:
            _check_seconds("timeout", self.timeout)
        for name, value in (("volume", self.volume), ("host", self.host)):
            if value is not None and not (isinstance(value, str) and value):
                raise ValueError(f"{name} must be a name or None, not {value!r}")
        settings = self._replace(mode=self.mode and canonical_name(self.mode))
        if not is_url(self.source):
            return settings
        source, path = split_url(self.source)
        if path != "/" and self.root != "/":
            raise ValueError("the URL has a path, which is the root: omit the argument `root`")
        return settings._replace(source=source, root=self.root if path == "/" else path)

    @property
    def timeout_ms(self) -> int | None:
        return None if self.timeout is None else math.ceil(self.timeout * 1000)


def text_of(path: str | os.PathLike[str]) -> str:
    """A SOURCE as text. A path object is a directory, whatever its name looks like."""
    return path if isinstance(path, str) else os.path.abspath(os.fsdecode(path))


def disk_cache_path(directory: str | os.PathLike[str] | None) -> str | None:
    """The argument ``disk_cache`` as an absolute path. Raises ValueError."""
    if directory is None:
        return None
    path = os.fsdecode(directory) if isinstance(directory, str | os.PathLike) else ""
    if not path or "\0" in path:
        raise ValueError(f"disk_cache must be the path of a directory or None, not {directory!r}")
    return os.path.abspath(os.path.expanduser(path))


def _check_seconds(name: str, value: float) -> None:
    if not (isinstance(value, int | float) and 0 < value < math.inf):
        raise ValueError(f"{name} must be a positive number of seconds, not {value!r}")


CACHE_ROLE = "connection"


@contextmanager
def file_cache(directory: str) -> Iterator[str]:
    """Create and lock a directory for mode ``afs``, which lasts as long as the connection. Those of
    killed processes are removed first; a directory is locked before it gets its identity."""
    parent = Path(directory).parent
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    for identity in list(parent.glob(f"*/{IDENTITY}")):
        with suppress(TideError), locked(str(identity.parent), CACHE_ROLE):
            _remove_cache(identity.parent)
    with locked(directory, CACHE_ROLE):
        try:
            yield directory
        finally:
            _remove_cache(Path(directory))


def _remove_cache(directory: Path) -> None:
    """Remove a cache directory, except for its lost changes."""
    if not has_lost_changes(directory):
        shutil.rmtree(directory, ignore_errors=True)
        return
    with suppress(OSError, TideError):
        for name in set(os.listdir(directory)) - {QUARANTINE}:
            RealDisk(str(directory)).remove(name)


def _cache_directory(name: str) -> str:
    try:
        with suppress(OSError):  # the first use reports it
            make_default()
        return reachable(os.path.join(parent_directory(None), CONNECTIONS, name))
    except RuntimeError:  # from Path.home
        raise TideError(Code.NO_ENTRY, "the user has no home: set XDG_STATE_HOME") from None


TIMEOUT_S = SOFT_TIMEOUT_MS / 1000
CONNECT_TIMEOUT_S = API_CONNECT_TIMEOUT_MS / 1000


def connect(
    source: str | os.PathLike[str],
    *,
    root: str | os.PathLike[str] = "/",
    volume: str | None = None,
    mode: str | None = None,
    read_only: bool = False,
    timeout: float | None = TIMEOUT_S,
    connect_timeout: float = CONNECT_TIMEOUT_S,
    token: str | None = None,
    host: str | None = None,
    follow_symlinks: bool = True,
    disk_cache: str | os.PathLike[str] | None = None,
    disk_cache_size: int | str | None = None,
) -> FileSystem:
    """Connect to a running cluster.

    ``source`` is a SOURCE of ``tidefs mount``, a mount point, or ``tidefs://host:port/root``. Paths
    start at the directory ``root`` of ``volume``, and cannot leave it. ``mode`` is the consistency
    mode of open files; by default that of their directory. Without either, each read sees all
    earlier writes, as on a default mount. A call that waits ``timeout`` seconds for the servers
    raises TimeoutError; None waits for ever. ``token`` enrols this user in the cluster. Reads
    prefer the replicas on ``host``, by default this machine.
    Without ``follow_symlinks``, a path through a symbolic link fails with ELOOP. ``disk_cache`` is
    a local directory that keeps up to ``disk_cache_size`` of read data for later connections.

    Raises ValueError for a bad argument, ConnectionError if no leader answers within
    ``connect_timeout`` seconds, and PermissionError if the cluster refuses this machine.
    """
    settings = (
        Settings(
            text_of(source),
            os.fsdecode(root),
            volume,
            mode,
            read_only,
            timeout,
            connect_timeout,
            host,
        )
        ._replace(follow_symlinks=follow_symlinks)
        .with_disk_cache(disk_cache, disk_cache_size)
        .checked()
    )
    connection = BlockingConnection(partial(_connected, settings, token))
    settings = settings._replace(source=connection.fs.source, top=connection.fs.top)
    cluster, inode = connection.fs._tree.root
    origin = cluster.id, inode
    return FileSystem(_Reconnect(settings, origin), connection)


def check_top(fs: FileSystem, volume: str | None, expected: int | None) -> None:
    """Refuse the copy of a connection if its paths would name other files."""
    if expected not in (None, fs.top):
        connection = fs._connected()
        connection.loop.run(_check_top, connection.fs._tree, volume, expected, fs.top)


async def _check_top(
    tree: ConnectedTree, volume: str | None, expected: int | None, found: int | None
) -> None:
    """A move gives a volume another root. The shared connection of fsspec may be the older one."""
    if expected in (None, found):
        return
    if volume is None or not {expected, found} <= await _roots_of(tree, volume):
        raise PermissionError(
            errno.EACCES,
            "paths would start at another directory than in the original connection, because this"
            " machine has another access or the volume was replaced: connect again",
        )


async def _roots_of(tree: ConnectedTree, volume: str) -> set[int]:
    """The present root of a volume in the home cluster, and those before its recorded moves."""
    try:
        listed = (await tree.vfs.core.meta.call(ListVolumes())).volumes
        moves = (await tree.vfs.core.meta.call(ListMoves())).moves
    except TideError as error:
        if not error.data.lacks_access:
            raise os_error(error) from None
        return set()
    moves = [move for move in moves if move.progress.phase not in (Phase.OPEN, Phase.ABORTED)]
    earlier = {move.root for move in moves if move.name == volume}
    return earlier | {entry.root for entry in listed if entry.name == volume and not entry.removed}


def connect_async(
    source: str | os.PathLike[str],
    *,
    root: str | os.PathLike[str] = "/",
    volume: str | None = None,
    mode: str | None = None,
    read_only: bool = False,
    timeout: float | None = TIMEOUT_S,
    connect_timeout: float = CONNECT_TIMEOUT_S,
    token: str | None = None,
    host: str | None = None,
    follow_symlinks: bool = True,
    disk_cache: str | os.PathLike[str] | None = None,
    disk_cache_size: int | str | None = None,
) -> AbstractAsyncContextManager[AsyncFileSystem]:
    """Like ``connect``, for ``async with`` in a trio program."""
    settings = (
        Settings(
            text_of(source),
            os.fsdecode(root),
            volume,
            mode,
            read_only,
            timeout,
            connect_timeout,
            host,
        )
        ._replace(follow_symlinks=follow_symlinks)
        .with_disk_cache(disk_cache, disk_cache_size)
        .checked()
    )
    return _connected(settings, token)


def connect_to_browse(
    source: str, volume: str | None, timeout: float
) -> AbstractAsyncContextManager[AsyncFileSystem]:
    """A read-only connection that holds no lease, and follows no symbolic link or referral."""
    settings = Settings(source, "/", volume, "nfs", True, timeout, CONNECT_TIMEOUT_S, None)
    return _connected(settings._replace(follow_symlinks=False).checked(), None, crosses=False)


@dataclass(frozen=True)
class _Reconnect:
    """Opens a further connection. This is what a pickle of a ``FileSystem`` contains."""

    settings: Settings
    origin: tuple[str, int] | None = None
    """The cluster and the root inode of the original. Only equal copies share a session."""

    @property
    def top(self) -> int | None:
        return self.settings.top

    def __call__(self) -> AbstractAsyncContextManager[AsyncFileSystem]:
        return _connected(self.settings, None)

    def __repr__(self) -> str:
        return f"{self.settings.source!r} root={self.settings.root!r}"


@asynccontextmanager
async def _connected(
    settings: Settings, token: str | None, *, crosses: bool = True
) -> AsyncIterator[AsyncFileSystem]:
    check_trio()
    reactor.decline()
    with library_errors():
        target = await open_target(settings.source, token)
        target.check_running()
    disk_cache = None
    if settings.disk_cache is not None:
        files = cache_files_real.RealCacheFiles(settings.disk_cache, settings.disk_cache_bytes)
        disk_cache = DiskCache(files, DiskCacheCounters())
    with ExitStack() as caches:
        home = _Connector(target, settings, caches, disk_cache)
        view = View(
            home.limits.volume or ROOT, settings.mode, home.read_only, settings.follow_symlinks
        )
        open_member = home.open_member if crosses else None
        async with open_tree(home.open_client, view, home.ports.randomness, open_member) as tree:
            await _choose_root(tree, settings)
            yield AsyncFileSystem(tree, target.source)


class _Connector:
    """Opens a connection's clients of one cluster. ``pinned``: the id of a member cluster."""

    def __init__(
        self,
        target: Target,
        settings: Settings,
        caches: ExitStack,
        disk_cache: DiskCache | None,
        pinned: str = ANY_CLUSTER,
    ) -> None:
        addresses = target.metaserver_addresses()
        self.limits = Limits()
        if target.cluster is None:
            self.limits = Keyring(keyring_directory()).limits(addresses)
        self.read_only = settings.read_only
        self.ports = ports = real_ports()
        self._settings = settings
        self._caches = caches
        self._disk_cache = disk_cache
        readdress = None if target.cluster is None else readdressed(target.cluster.directory)
        host = settings.host or socket.gethostname()
        self._identity = Identity(
            addresses,
            host,
            os.getpid(),
            readdress,
            target.memory(),
            pinned,
            descriptors_max=file_limit(),
        )
        self._credentials = target.connection_settings.identity
        self._network = client_network(ports, self._credentials)
        self._locate = partial(_cache_directory, ports.randomness.bytes(8).hex())
        self._salvage = SalvageStore(ports._replace(disk=RealDisk("/")), self._locate)
        self._cache_disk: RealDisk | None = None

    async def open_client(self, tasks: trio.Nursery, mode: Mode) -> Client:
        identity = self._identity
        if mode is CLOSE_TO_OPEN:  # the first client
            tasks.start_soon(self._network.keep_renewed, identity.addresses)
            if self._disk_cache is not None and identity.cluster == ANY_CLUSTER:
                await self._disk_cache.start(tasks)
        disk = self.ports.disk
        if mode.session_semantics:
            if self._cache_disk is None:  # a client that fails to connect is opened again
                with connection_errors():
                    directory = self._caches.enter_context(file_cache(self._locate()))
                    self._cache_disk = RealDisk(directory)
            disk = self._cache_disk
        await wait_resolved(identity.addresses)
        return await open_client(
            self.ports._replace(network=self._network, disk=disk),
            identity._replace(is_passive=self.read_only),
            options_for(mode, self._settings.timeout_ms, read_only=self.read_only),
            tasks,
            timeout_ms=round(self._settings.connect_timeout * 1000),
            salvage=self._salvage,
            disk_cache=self._disk_cache,
        )

    async def open_member(
        self, nursery: trio.Nursery, location: Location, fence: Fence
    ) -> ConnectedMember:
        """Connect to the cluster to which a referral of this one leads. No error of that may look
        like a missing file."""
        contact = location.contact
        applicant = member_clusters.applicant_with(self._credentials)
        refusal = _no_access(member_clusters.lacks_access(contact, applicant, location.volume))
        try:
            target = await trio.to_thread.run_sync(
                self._member_target, location, applicant, abandon_on_cancel=True
            )
            other = _Connector(
                target, self._settings, self._caches, self._disk_cache, contact.cluster
            )
            clients = await other._open_clients(nursery, fence)
        except (TideError, Failure, OSError) as error:
            if isinstance(error, TideError) and error.data.lacks_access:
                raise _no_access(error.detail) from None
            if isinstance(error, TideError) and error.errno == errno.EACCES:
                raise refusal.copy(f"{refusal.detail} ({error.detail})") from None
            cause = error.detail or error if isinstance(error, TideError) else error
            raise TideError(Code.DISCONNECTED, f"member cluster {contact.name}: {cause}") from None
        cluster = ConnectedCluster(clients, read_only=other.read_only, is_home=False)
        return ConnectedMember(cluster, refusal if other.limits.volume else None)

    def _member_target(self, location: Location, applicant: member_clusters.Applicant) -> Target:
        try:
            target = member_clusters.member_target(location.contact, applicant, location.volume)
        except TideError as error:
            if error.code is not Code.ACCESS_DENIED:
                raise
            raise _no_access(error.detail) from None
        target.check_running()
        return target

    async def _open_clients(self, nursery: trio.Nursery, fence: Fence) -> Clients:
        tasks: trio.Nursery = await nursery.start(hold_tasks)
        opener = partial(self.open_client, tasks)
        try:
            return await open_clients(opener, fence)
        except BaseException:
            tasks.cancel_scope.cancel()
            raise


def _no_access(detail: str) -> TideError:
    return TideError(Code.ACCESS_DENIED, detail, data=ErrorData(lacks_access=True))


async def _choose_root(tree: ConnectedTree, settings: Settings) -> None:
    async def find_top() -> int:
        if settings.volume is None:
            return tree.top
        listed = (await tree.vfs.core.meta.call(ListVolumes())).volumes
        roots = {entry.name: entry.root for entry in listed if not entry.removed}
        if settings.volume not in roots:
            reason = f"there is no such volume; there are: {', '.join(roots)}"
            raise FileNotFoundError(errno.ENOENT, reason, settings.volume)
        return roots[settings.volume]

    with os_errors(settings.root):
        top = await find_top()
        await _check_top(tree, settings.volume, settings.top, top)
        try:
            await tree.change_root(top, settings.root, find_top)
        except TideError as error:
            if error.code is not Code.STALE_HANDLE or error.data.is_moved:
                raise
            reason = "the volume or directory was removed, or this machine has no access to it"
            raise FileNotFoundError(errno.ENOENT, reason, settings.volume or "/") from None
