"""A blocking connection in one process, and its end: by close, garbage collection, exit or fork."""

from __future__ import annotations

import atexit
import gc
import io
import logging
import os
import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, NamedTuple, Protocol, TypeAlias

from ...fs.errors import Code, TideError
from .async_file_system import AsyncFileSystem, wait_unreachable
from .errors import os_error
from .loop import Loop

log = logging.getLogger(__name__)

Opener: TypeAlias = Callable[[], AbstractAsyncContextManager[AsyncFileSystem]]


class Reopener(Protocol):
    """Opens further connections with the same paths. A pickle of a ``FileSystem`` contains it."""

    @property
    def top(self) -> int | None:
        """The ``AsyncFileSystem.top`` of the first connection."""
        ...

    def __call__(self) -> AbstractAsyncContextManager[AsyncFileSystem]: ...


class _Layers(NamedTuple):
    """The objects of an open file: the one that the application has, and those below it.

    The collector finalizes a reference cycle in any order, and could close a lower layer before the
    upper one is flushed. So the lower layers are kept reachable.
    """

    connection: weakref.ref[Connection]
    outer: weakref.ref[io.IOBase]
    inner: tuple[io.IOBase, ...]

    def all(self) -> list[io.IOBase]:
        """The layers that exist, the outermost first."""
        return [layer for layer in (self.outer(), *self.inner) if layer is not None]


_connections: weakref.WeakSet[Connection] = weakref.WeakSet()
_files: dict[int, _Layers] = {}
"""The open files of all connections, by the id of their raw file."""


class Connection:
    """An ``AsyncFileSystem`` in a thread. Its files and locks refer to it, so it lasts as long as
    they do."""

    def __init__(self, opener: Opener) -> None:
        self.loop = Loop(opener)
        self.fs = self.loop.resource
        self.is_closed = False
        weakref.finalize(self, self.loop.stop).atexit = False
        _connections.add(self)

    @property
    def is_usable(self) -> bool:
        """Whether the connection is open, and belongs to this process."""
        return not (self.is_closed or self.loop.is_inherited)

    def add_file(self, *layers: io.IOBase) -> None:
        """Record an open file by its layers, from the outermost to the raw file."""
        _files[id(layers[-1])] = _Layers(weakref.ref(self), weakref.ref(layers[0]), layers[1:])

    @staticmethod
    def remove_file(raw: io.IOBase) -> None:
        """Record that a file was closed."""
        _files.pop(id(raw), None)

    def close(self, *, with_wrappers: bool = False) -> None:
        """Flush and close all files, and end the session. Raises the first error.

        ``with_wrappers``: first close the application's own objects around the files, such as an
        ``io.TextIOWrapper``, which the interpreter would flush too late.
        """
        if not self.is_usable:
            return
        self.is_closed = True
        failures: list[Exception] = []
        try:
            self.loop.start(_stop_when_unreachable, self.loop)
            own = [one for one in list(_files.values()) if one.connection() is self]
            files = [file for one in own for file in one.all()]
            for file in [*(_wrappers_of(files) if with_wrappers else ()), *files]:
                try:
                    with suppress(ValueError):  # the application has detached this layer
                        file.close()
                except OSError as error:
                    failures.append(error)
        finally:
            self.loop.close()
        if failures:
            raise failures[0]


async def _stop_when_unreachable(loop: Loop[AsyncFileSystem]) -> None:
    cause = await wait_unreachable(loop.resource)
    detail = f"the data of files that were still open is lost: {cause}"
    loop.stop(lambda: os_error(TideError(Code.DISCONNECTED, detail)))


def _wrappers_of(files: list[io.IOBase]) -> list[io.IOBase]:
    """The file objects that refer to these files, the outermost first."""
    known, found = {id(one) for one in files}, list[io.IOBase]()
    while files:
        holders: list[Any] = gc.get_referrers(*files)
        if attributes := [one for one in holders if type(one) is dict]:
            holders += gc.get_referrers(*attributes)
        files = [one for one in holders if issubclass(type(one), io.IOBase)]
        files = [one for one in files if id(one) not in known]
        known.update(map(id, files))
        found = files + found
    return found


def _close_all() -> None:
    for connection in list(_connections):
        try:
            connection.close(with_wrappers=True)
        except (OSError, ValueError) as error:
            log.error("tidefs: closing %s at exit: %s", connection.fs.source, error)


def _close_inherited_files() -> None:
    """Mark the parent's files as closed, so that the child never flushes its copies of their
    buffers."""
    for layers in list(_files.values()):
        for raw in layers.all()[-1:]:
            io.RawIOBase.close(raw)
    _files.clear()


atexit.register(_close_all)
os.register_at_fork(after_in_child=_close_inherited_files)
