"""Attaches the file, the host and the period of a failed call to its error, so that
``conditions.py`` can look for a fault that explains the error. Also lists the pending calls."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import wraps
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import trio
from tidefs.client.vfs.interface import FileSystem
from tidefs.fs.errors import TideError

from .determinism import HOST

Method = Callable[..., Awaitable[Any]]


class Call(NamedTuple):
    """``unreported_s``: the call can report the loss of buffered changes since then. ``opened_s``:
    when its descriptor was opened. Both are ``began_s`` where they do not apply. ``inode``:
    that of the descriptor, or 0. ``overwrites``: it is a write(2) without O_APPEND."""

    file: str
    host: str
    began_s: float
    unreported_s: float
    opened_s: float
    inode: int
    overwrites: bool


def call_of(error: TideError) -> Call:
    """The call that has raised an error."""
    return error.call


_PENDING = trio.lowlevel.RunVar[list[Call]]("pending calls")


def pending_calls() -> list[Call]:
    """The calls of this run that have not returned, except those that wait for a lock."""
    if _PENDING.get(None) is None:
        _PENDING.set([])
    return _PENDING.get()


@contextmanager
def calling(
    file: str,
    unreported_s: float | None = None,
    opened_s: float | None = None,
    inode: int = 0,
    *,
    overwrites: bool = False,
    waits: bool = False,
) -> Iterator[None]:
    """The context of one call. ``waits``: for as long as another application holds a lock."""
    now_s = trio.current_time()
    times = (now_s if one is None else one for one in (unreported_s, opened_s))
    call = Call(file, HOST.get(), now_s, *times, inode, overwrites)
    pending = [] if waits else pending_calls()
    pending.append(call)
    try:
        yield
    except TideError as error:
        error.call = call
        raise
    finally:
        pending.remove(call)


_REPORTED_S: WeakKeyDictionary[FileSystem, dict[int, float]] = WeakKeyDictionary()


class Reports:
    """Since when a descriptor may have an error to report: since its last fsync(2), or else since
    the last one of the file on this mount (docs/spec/guarantees.md, "Errors")."""

    def __init__(
        self, vfs: FileSystem, inode: int, file: str, first_s: float | None = None
    ) -> None:
        """``first_s``: the first possible change of the file on this mount; None: now."""
        self.file = file
        self.opened_s = trio.current_time()
        self._inode = inode
        self._of_mount = _REPORTED_S.setdefault(vfs, {})
        self.since_s = self._of_mount.setdefault(
            inode, self.opened_s if first_s is None else first_s
        )

    def calling(
        self, *, overwrites: bool = False, waits: bool = False
    ) -> AbstractContextManager[None]:
        """The context of a call on the descriptor."""
        return calling(
            self.file, self.since_s, self.opened_s, self._inode, overwrites=overwrites, waits=waits
        )

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """The context of an fsync(2), which reports all earlier errors."""
        began_s = trio.current_time()
        try:
            with self.calling():
                yield
        finally:
            self.since_s = self._of_mount[self._inode] = began_s


def on_descriptor(method: Method) -> Method:
    """Mark a method as a call on the descriptor ``self.reports``."""

    @wraps(method)
    async def call(self: Any, *arguments: Any, **named: Any) -> Any:
        with self.reports.calling():
            return await method(self, *arguments, **named)

    return call


def on_path(method: Method) -> Method:
    """Mark a method of ``User`` as a call on the path in its first argument."""

    @wraps(method)
    async def call(self: Any, path: Any, *arguments: Any, **named: Any) -> Any:
        with calling(self.name_of(path)):
            return await method(self, path, *arguments, **named)

    return call
