"""Resolves host names, with a timeout of its own and the last answer as a fallback.

The C library waits 5 s for each dead name server (resolv.conf(5)), which is longer than an attempt
to connect. So a lookup is a separate task, which outlives its callers and serves all of them. An
answer stays in use until a name server replaces it. No error ends its use: glibc returns the
result of the last source (nsswitch.conf(5)), so with ``hosts: dns files`` a dead name server gives
EAI_NONAME.
"""

import math
import socket
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from ipaddress import ip_address
from typing import Any

import trio

from ..limits import RESOLVE_AGAIN_TIMEOUT_MS, RESOLVE_TIMEOUT_MS
from .measuring import measured_timeout

Found = list[tuple[int, Any]]
"""Address families and socket addresses, without duplicates."""


class _Name:
    """What is known about one host name."""

    def __init__(self) -> None:
        self._found: Found = []
        self._error = socket.gaierror(socket.EAI_AGAIN, "no name server answers")
        self._timeout_ms = RESOLVE_TIMEOUT_MS
        self._deadline_s = -math.inf
        self._pending: trio.Event | None = None

    async def resolve(self, host: str) -> Found:
        if self._pending is None:
            self._pending = trio.Event()
            self._deadline_s = trio.current_time() + self._timeout_ms / 1000
            self._timeout_ms = RESOLVE_AGAIN_TIMEOUT_MS
            trio.lowlevel.spawn_system_task(self._refresh, host, self._pending)
        with not_counted(RESOLVE_TIMEOUT_MS), trio.move_on_at(self._deadline_s):
            await self._pending.wait()
        if not self._found:
            raise socket.gaierror(*self._error.args)
        return self._found

    async def _refresh(self, host: str, done: trio.Event) -> None:
        try:
            self._found = await _look_up(host)
        except OSError as error:
            self._error = socket.gaierror(*error.args)
        except Exception as error:  # a malformed name, or no thread; a system task must not raise
            self._error = socket.gaierror(socket.EAI_FAIL, str(error))
        self._pending = None
        done.set()


_names = trio.lowlevel.RunVar[defaultdict[str, _Name]]("names")
_timeouts = ContextVar[tuple[trio.CancelScope, ...]]("timeouts", default=())


async def resolve(host: str, port: int) -> Found:
    """The socket addresses of a host name or an IP address. Raises socket.gaierror."""
    found = await (_look_up(host) if _is_numeric(host) else _name(host).resolve(host))
    return [(family, (address, port, *rest)) for family, (address, _, *rest) in found]


@contextmanager
def connect_timeout(timeout_ms: int, round_trips: int = 0) -> Iterator[None]:
    """Like ``measured_timeout``, but the time for name resolution and TLS does not count."""
    with measured_timeout(timeout_ms, round_trips) as scope:
        token = _timeouts.set((*_timeouts.get(), scope))
        try:
            yield
        finally:
            _timeouts.reset(token)


@contextmanager
def not_counted(allowed_ms: int) -> Iterator[None]:
    """Suspend the enclosing connect timeouts during the block, for at most this time."""
    scopes = _timeouts.get()
    began_s = trio.current_time()
    allowed_s = allowed_ms / 1000
    for scope in scopes:
        scope.deadline += allowed_s
    try:
        yield
    finally:
        for scope in scopes:
            scope.deadline += trio.current_time() - began_s - allowed_s


def _name(host: str) -> _Name:
    with suppress(LookupError):
        return _names.get()[host]
    _names.set(defaultdict(_Name))
    return _names.get()[host]


def _is_numeric(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


async def _look_up(host: str) -> Found:
    # For a str, getaddrinfo imports the IDNA codec (Modules/socketmodule.c): three modules.
    name = host.encode() if _is_numeric(host) else host
    found = await trio.socket.getaddrinfo(name, 0, 0, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    return list(dict.fromkeys((int(family), where) for family, _, _, _, where in found))
