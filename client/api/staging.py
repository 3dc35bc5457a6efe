"""Atomic writes: a file is written without a name, synced, and then named by one log entry.

Until then no other process can find the file. The leader retains it beyond the session, so that a
paused process can continue. The client for names writes it, whatever the mode of its directory.
"""

import errno
import inspect
import os
import re
from collections.abc import AsyncIterable, Buffer, Iterable, Iterator
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Any, NamedTuple, Protocol

import trio

from ...fs import acl
from ...fs.attributes import Attributes
from ...fs.errors import Code, ErrorData, TideError
from ...fs.limits import API_REQUEST_MAX_BYTES
from ...fs.messages.meta import DiscardUpload, KeepUpload
from ...fs.messages.replace import Replace
from ...fs.messages.trash import Actor
from ..servers.future import settled
from ..vfs.interface import NewAttributes
from .async_file import AsyncFile, copy_contents
from .clusters import ConnectedCluster
from .errors import ConflictError, MovedError, is_error, os_errors
from .opening import FILE_PERMISSIONS, checked_file, open_original, place_to_create
from .paths import AnyPath, ResolvedPath
from .permissions import creation_mode, current_caller, inherited_mode, is_in_group, is_superuser
from .pieces import view_of
from .results import Stat, version_of
from .tree import ConnectedTree

_VERSION = re.compile(r"[0-9a-f]{1,32}-[0-9a-f]{1,16}")
DISCARD_TIMEOUT_MS = 2_000
LINK_CHECK_S = 1.0
RENEWAL_S = 600.0
_RACES = (Code.EXISTS, Code.LAYOUT_CHANGED)
"""Another client has changed the name since it was looked up."""
_DELETED = (
    "the servers have deleted the unfinished file or its directory, as when another write needs the"
    " space while this client is unreachable; write the file again"
)


class Readable(Protocol):
    """A binary file."""

    def read(self, size: int, /) -> Any: ...


type Data = Buffer | Readable | Iterable[Buffer]


def pieces_of(data: Data) -> Iterator[Any]:
    """The parts of bytes, of a file or of an iterable. Raises TypeError at once for other data."""
    with suppress(TypeError):
        return iter([view_of(data)])
    if hasattr(data, "read"):
        return iter(partial(data.read, API_REQUEST_MAX_BYTES), b"")
    if isinstance(data, str) or not isinstance(data, Iterable):
        kind = type(data).__name__
        raise TypeError(f"data must be bytes, a binary file or an iterable of bytes, not {kind}")
    return iter(data)


def is_repeatable(data: object) -> bool:
    """Whether data can be written a second time, unlike a file or an iterator."""
    try:
        view_of(data)
    except TypeError:
        return False
    return True


class _Goal(NamedTuple):
    """The name that a staged file will get, and the conditions for that."""

    path: str
    if_absent: bool
    if_version: str | None
    permissions: int | None

    async def place(self, tree: ConnectedTree) -> ResolvedPath:
        """Resolve the path, and check the conditions. Replacing a file needs the permissions to
        write it and to remove it."""
        place = await place_to_create(tree, self.path, exclusive=self.if_absent)
        found = place.found
        if found is not None:
            await checked_file(place, os.O_WRONLY)
            await place.cluster.permissions.check_remove(place.directory, found, as_directory=False)
        version = found and version_of(found, place.cluster.inode_base)
        if self.if_version not in (None, version):
            state = "does not exist" if found is None else f"has version {version}"
            reason = f"the file {state}, but version {self.if_version} was expected"
            raise ConflictError(errno.ESTALE, reason, self.path)
        return place


class AsyncStagedFile(AsyncFile):
    """A file that has no name until ``commit``. ``aclose`` discards it. ``async with`` commits it,
    unless the body fails."""

    _is_atomic = True

    def __init__(
        self,
        tree: ConnectedTree,
        cluster: ConnectedCluster,
        attributes: Attributes,
        handle: int,
        goal: _Goal,
    ) -> None:
        super().__init__(tree, cluster, cluster.vfs, handle, os.O_RDWR, goal.path)
        self._attributes = attributes
        self._goal = goal
        self._may_have_name = False

    @contextmanager
    def _storing(self) -> Iterator[None]:
        with os_errors(self.name):
            try:
                yield
            except TideError as error:
                if error.code is not Code.STALE_HANDLE or error.data.is_moved:
                    raise
                raise TideError(error.code, _DELETED) from None

    async def _retain(self, task_status: trio.TaskStatus[None]) -> None:
        """Renew the retention before it expires, and on each link: a new leader lacks it."""
        meta = self._cluster.clients.own.meta
        epoch = None
        due_s = 0.0
        while epoch is None or not self.closed:
            if epoch != meta.generations.epoch or trio.current_time() > due_s:
                epoch = meta.generations.epoch
                due_s = trio.current_time() + RENEWAL_S
                with suppress(TideError):  # then the file lasts as long as the session
                    await meta.call(KeepUpload(self._inode))
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
            with trio.move_on_after(LINK_CHECK_S):
                await self._has_ended.wait()

    async def commit(self) -> Stat:
        """Make the data durable, give the file its name, and close it. Returns its attributes.
        After an error the file is discarded."""
        try:
            await self.fsync()
            async with self._changing():
                self._opened.check_not_lost()
                self._may_have_name = True
                named = await self._name_when_unchanged()
        except BaseException:
            await self.aclose()
            raise
        self._start_closing()
        return self._cluster.stat_of(named)

    async def aclose(self) -> None:
        """Delete the file, unless it was committed. After a brief wait, that continues in the
        background."""
        if not self.closed or self._tree.is_closed:
            self._start_closing()
            with trio.move_on_after(self._discard_timeout_s()):
                await self._has_ended.wait()

    def _discard_timeout_s(self) -> float:
        """The time to lease, empty and release the file."""
        return self._cluster.clients.own.meta.round_trip().timeout_s(DISCARD_TIMEOUT_MS, 3)

    async def _flush(self, writes: list[tuple[int, bytes]]) -> None:
        """Empty a discarded file. The servers would free its space only later, and a write that
        follows an exceeded quota needs the space now."""
        if self._file.size and not self._may_have_name:
            with suppress(TideError), trio.move_on_after(self._discard_timeout_s()):
                async with self._cluster.changing(self._inode):
                    emptying = self._vfs.setattr(self._inode, NewAttributes(size=0), self._handle)
                    await settled(emptying)
        with suppress(TideError):
            await self._vfs.core.meta.call(DiscardUpload(self._inode))

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not (is_error(error) or self.closed):
            await self.commit()
        else:
            await self.aclose()

    async def _name_when_unchanged(self) -> Attributes:
        while True:
            place = await self._goal.place(self._tree)
            if place.cluster.id != self._cluster.id:
                detail = "the path leads to another cluster now, so write the file again"
                raise TideError(Code.STALE_HANDLE, detail, data=ErrorData(is_moved=True))
            try:
                if place.found is not None:
                    return await self._replace(place, place.found)
                linking = self._vfs.link(self._inode, place.directory.inode, place.name)
                return (await settled(linking)).attributes
            except TideError as error:
                if error.code is Code.SESSION_EXPIRED:  # the request may have been executed
                    place = await self._tree.walk(self.name)
                    if place.has(self._cluster, self._inode):
                        return place.existing()
                    if (await self.stat()).st_nlink:
                        raise
                elif error.code not in _RACES:
                    raise

    async def _replace(self, place: ResolvedPath, old: Attributes) -> Attributes:
        await self._inherit(old)
        expected = (0, 0) if self._goal.if_version is None else (old.inode, old.data_version)
        core = self._vfs.core
        request = Replace(self._inode, place.directory.inode, place.name, *expected)
        reply = await core.meta.call(request, Actor(uid=self._cluster.user.uid).payload())
        core.metadata.absorb(reply.attributes, own=True)
        core.metadata.lost_name(reply.displaced)
        return reply.attributes

    async def _inherit(self, old: Attributes) -> None:
        """Take over the owner, group, mode and ACL of the replaced file, where the user may."""
        vfs = self._vfs
        own = self._attributes
        uid = old.uid if is_superuser(self._cluster.ids) else own.uid
        gid = old.gid if is_in_group(self._cluster.user, old.gid) else own.gid
        mode = None
        if self._goal.permissions is None:
            mode = inherited_mode(old.mode, old.gid, gid)
            if (value := await self._cluster.permissions.acl_of(old)) is not None:
                await settled(vfs.setxattr(own.inode, acl.ACCESS, value, 0))
            elif await self._cluster.permissions.acl_of(own) is not None:
                await settled(vfs.removexattr(own.inode, acl.ACCESS))
        if (uid, gid) != (own.uid, own.gid) or mode not in (None, own.mode) or old.has_xattrs:
            changing = vfs.setattr(own.inode, NewAttributes(mode, uid, gid), self._handle)
            self._attributes = (await settled(changing)).attributes


async def stage(
    tree: ConnectedTree,
    path: AnyPath,
    *,
    if_absent: bool = False,
    if_version: str | None = None,
    permissions: int | None = None,
) -> AsyncStagedFile:
    """Open a new file that ``commit`` puts at ``path`` atomically. See ``put`` for the options."""
    if if_version is not None:
        if if_absent:
            raise ValueError("if_absent and if_version exclude each other")
        if not (isinstance(if_version, str) and _VERSION.fullmatch(if_version)):
            raise ValueError(f"{if_version!r} is not a version: use the `version` of a Stat")
    goal = _Goal(os.fsdecode(path), if_absent, if_version, permissions)
    place = await goal.place(tree)
    directory = place.directory
    mode = creation_mode(
        place.cluster.user, directory, FILE_PERMISSIONS if permissions is None else permissions
    )
    creating = place.cluster.vfs.tmpfile(
        directory.inode, mode, os.O_RDWR, current_caller(place.cluster.ids)
    )
    made, opened = await settled(creating)
    file = AsyncStagedFile(tree, place.cluster, made.attributes, opened.handle, goal)
    try:
        await tree.nursery.start(file._retain)
    except BaseException:
        file._start_closing()
        raise
    return file


async def put(
    tree: ConnectedTree,
    path: AnyPath,
    data: Data | AsyncIterable[Buffer],
    *,
    if_absent: bool = False,
    if_version: str | None = None,
    permissions: int | None = None,
) -> Stat:
    """Create or replace a file atomically and durably, and return its attributes.

    ``data`` is bytes, a binary file or an iterable of bytes; both may be async. With ``if_absent``,
    an existing file raises FileExistsError. With ``if_version``, a file of another ``Stat.version``
    raises ConflictError. Without ``permissions``, a replaced file passes on its mode and ACL.
    """
    read = getattr(data, "read", None)
    is_async = inspect.iscoroutinefunction(read) or isinstance(data, AsyncIterable)
    pieces = () if is_async else pieces_of(data)  # type: ignore[arg-type]
    async with aclosing(
        await stage(tree, path, if_absent=if_absent, if_version=if_version, permissions=permissions)
    ) as file:
        try:
            if is_async and read is not None:
                while piece := await read(API_REQUEST_MAX_BYTES):
                    await file.write(piece)
            elif isinstance(data, AsyncIterable):
                async for piece in data:
                    await file.write(piece)
            for piece in pieces:
                await file.write(piece)
            return await file.commit()
        except MovedError as error:
            if is_repeatable(data):
                raise
            # This type of error does not repeat the call, which would store only the rest.
            raise OSError(error.errno, error.strerror, error.filename) from None


async def copy(
    tree: ConnectedTree,
    source: AnyPath,
    destination: AnyPath,
    *,
    if_absent: bool = False,
    permissions: int | None = None,
) -> Stat:
    """Copy the contents of a file as ``put`` writes them. Large files are copied by the servers,
    and the data of a file in a snapshot is shared."""
    async with (
        await open_original(tree, source) as original,
        aclosing(
            await stage(tree, destination, if_absent=if_absent, permissions=permissions)
        ) as file,
    ):
        await copy_contents(original, file)
        return await file.commit()
