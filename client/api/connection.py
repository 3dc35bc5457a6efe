"""A blocking connection in one process, and its end: by close, garbage collection, exit or fork."""

import atexit
import gc
import io
import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import cache, partial
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, runtime_checkable

import trio

from ...fs.errors import Code, TideError
from ...fs.imports import on_demand
from ...fs.limits import API_LINGER_MS
from .async_file_system import AsyncFileSystem, wait_unreachable
from .errors import is_error, os_error
from .loop import Loop

if TYPE_CHECKING:
    import zipfile
    from multiprocessing import util as worker_util
else:
    zipfile = on_demand("zipfile")
    worker_util = on_demand("multiprocessing.util")

log = logging.getLogger(__name__)

type Opener = Callable[[], AbstractAsyncContextManager[AsyncFileSystem]]


class Reopener(Protocol):
    """Opens further connections with the same paths. A pickle of a ``FileSystem`` contains it."""

    @property
    def top(self) -> int | None:
        """The ``AsyncFileSystem.top`` of the first connection."""
        ...

    def __call__(self) -> AbstractAsyncContextManager[AsyncFileSystem]: ...


@runtime_checkable
class _Holding(Protocol):
    """A ``RawFile``."""

    def hold(self) -> Callable[[], None] | None: ...


class _Layers(NamedTuple):
    """The objects of an open file: the one that the application has, and those below it.

    The collector finalizes a reference cycle in any order, and could close a lower layer before the
    upper one is flushed. So the lower layers are kept reachable.
    """

    connection: weakref.ref[BlockingConnection]
    outer: weakref.ref[io.IOBase]
    inner: tuple[io.IOBase, ...]

    def all(self) -> list[io.IOBase]:
        """The layers that exist, the outermost first."""
        return [layer for layer in (self.outer(), *self.inner) if layer is not None]

    def is_unreachable(self) -> bool:
        """Whether closing the file would wait, and so keep those of other clusters from closing."""
        return any(getattr(raw, "is_unreachable", False) for raw in self.all()[-1:])


_connections: weakref.WeakSet[BlockingConnection] = weakref.WeakSet()
_files: dict[int, _Layers] = {}
"""The open files of all connections, by the id of their raw file."""
_shared: weakref.WeakValueDictionary[Opener, BlockingConnection] = weakref.WeakValueDictionary()
_sharing: dict[int, threading.RLock] = {}
_worker_exits: dict[int, SystemExit] = {}

before_exit: list[Callable[[BaseException | None], None]] = []
"""Called before an exit closes the files, with the uncaught error that ends the program, if any."""


def sharing_lock() -> threading.RLock:
    """The lock under which a shared connection is found or made. Each process has its own, since a
    child may inherit one that is held."""
    return _sharing.setdefault(os.getpid(), threading.RLock())


class BlockingConnection:
    """An ``AsyncFileSystem`` in a thread. Its files and locks refer to it, so it lasts as long as
    they do. A connection with a ``host`` uses the thread and the session of that one."""

    def __init__(self, opener: Opener, host: BlockingConnection | None = None) -> None:
        self.loop: Loop[AsyncFileSystem] = Loop(opener) if host is None else host.loop
        self.fs = self.loop.resource
        self.is_closed = False
        self.resources: weakref.WeakSet[trio.abc.AsyncResource] = weakref.WeakSet()
        """The locks and staged files."""
        self._host = host
        self._guests: weakref.WeakSet[BlockingConnection] = weakref.WeakSet()
        if host is None:
            weakref.finalize(self, self.loop.stop).atexit = False
            _connections.add(self)
            _close_at_worker_exit(os.getpid())
        else:
            weakref.finalize(self, self.loop.start, _linger, host).atexit = False
            host._guests.add(self)

    @staticmethod
    def shared(opener: Opener) -> BlockingConnection:
        """A connection in the session that this process has for equal openers."""
        with sharing_lock():
            host = _shared.get(opener)
            if host is None or not (host.is_usable and host.loop.is_running):
                host = _shared[opener] = BlockingConnection(opener)
            return BlockingConnection(opener, host)

    @property
    def is_usable(self) -> bool:
        """Whether the connection is open, and belongs to this process."""
        return not (self.is_closed or (self._host or self).is_closed or self.loop.is_inherited)

    def add_file(self, *layers: io.IOBase) -> None:
        """Record an open file by its layers, from the outermost to the raw file."""
        _files[id(layers[-1])] = _Layers(weakref.ref(self), weakref.ref(layers[0]), layers[1:])

    @staticmethod
    def remove_file(raw: io.IOBase) -> None:
        """Record that a file was closed."""
        _files.pop(id(raw), None)

    def close(self, *, with_wrappers: bool = False) -> None:
        """Flush and close all files, and end the session unless others share it. Raises the first
        error.

        ``with_wrappers``: first close the application's own objects around the files, such as an
        ``io.TextIOWrapper``, which the interpreter would flush too late.
        """
        if not self.is_usable:
            return
        self.is_closed = True
        ends_session = True
        if (host := self._host) is not None:
            with sharing_lock():
                ends_session = host.is_closed = len(host._guests) == 1
        failures: list[Exception] = []
        try:
            owners = {self, *self._guests}
            own = [layers for layers in list(_files.values()) if layers.connection() in owners]
            own.sort(key=_Layers.is_unreachable)
            files = [file for layers in own for file in layers.all()]
            # The client gets the buffers of all files before any waits, so that it can save them.
            releases = [file.hold() for file in files if isinstance(file, _Holding)]
            steps = [
                file.close for file in [*(_wrappers_of(files) if with_wrappers else ()), *files]
            ]
            steps += filter(None, releases)
            if ends_session:
                self.loop.start(_stop_when_unreachable, self.loop)
            else:
                steps += [partial(self.loop.run, resource.aclose) for resource in self.resources]
            for step in steps:
                try:
                    with suppress(ValueError):  # the application has detached this layer
                        step()
                except OSError as error:
                    failures.append(error)
        finally:
            if ends_session:
                self.loop.close()
            elif host is not None:
                host._guests.discard(self)
        if failures:
            raise failures[0]


async def _linger(host: BlockingConnection) -> None:
    """Refer to a connection for a while."""
    await trio.sleep(API_LINGER_MS / 1000)


async def _stop_when_unreachable(loop: Loop[AsyncFileSystem]) -> None:
    cause = await wait_unreachable(loop.resource)
    detail = f"the data of files that were still open is lost: {cause}"
    loop.stop(lambda: os_error(TideError(Code.DISCONNECTED, detail)))


def _wrappers_of(files: list[Any]) -> list[Any]:
    """The file objects and archives that refer to these files, the outermost first."""
    known = {id(file) for file in files}
    found = list[Any]()
    while files:
        holders: list[Any] = gc.get_referrers(*files)
        if attributes := [holder for holder in holders if type(holder) is dict]:
            holders += gc.get_referrers(*attributes)
        files = [
            holder for holder in holders if issubclass(type(holder), io.IOBase | zipfile.ZipFile)
        ]
        files = [file for file in files if id(file) not in known]
        known.update(map(id, files))
        found = files + found
    return found


@cache
def _close_at_worker_exit(pid: int) -> None:
    """A forked worker of multiprocessing runs its own finalizers, but not those of atexit."""
    # A process that has not imported multiprocessing is no worker.
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.parent_process() is not None:
        worker_util.Finalize(None, _close_all, exitpriority=-sys.maxsize)
        with suppress(RuntimeError):  # the worker's function has returned already
            threading._register_atexit(_note_worker_exit)  # type: ignore[attr-defined]


def _note_worker_exit() -> None:
    """``BaseProcess._bootstrap`` catches the error of a worker, and then joins the threads. Only
    its frame has the outcome."""
    bootstrap = sys.modules["multiprocessing.process"].BaseProcess._bootstrap.__code__
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not bootstrap:
        frame = frame.f_back
    if frame is not None:
        _worker_exits[os.getpid()] = SystemExit(frame.f_locals.get("exitcode"))


def _close_all() -> None:
    ending = _worker_exits.get(os.getpid())
    for reference in reversed(logging._handlerList) if _files else ():  # type: ignore[attr-defined]
        with suppress(Exception):  # as in ``logging.shutdown``, which would find closed files
            reference().flush()
    for function in before_exit:
        function(ending if is_error(ending) else uncaught_error())
    for connection in list(_connections):
        try:
            connection.close(with_wrappers=True)
        except (OSError, ValueError) as error:
            log.error("tidefs: closing %s at exit: %s", connection.fs.source, error)


def uncaught_error() -> BaseException | None:
    """The last error that the interpreter has printed. It does not end an interactive session."""
    return None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)


def _close_inherited_files() -> None:
    """Mark the parent's files as closed, so that the child never flushes its copies of their
    buffers."""
    for layers in list(_files.values()):
        for raw in layers.all()[-1:]:
            io.RawIOBase.close(raw)
    _files.clear()


atexit.register(_close_all)
os.register_at_fork(after_in_child=_close_inherited_files)
