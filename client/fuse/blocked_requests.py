"""Passes the requests that wait for unreachable servers to a successor, which starts them anew.

A request that began while there was a connection may have been executed. If a repetition would
have another result, it fails with EIO, as after the loss of a session.
"""

import errno
import os
from collections.abc import Callable, Mapping

import trio

from ..takeover_record import BlockedRecord
from .dispatch import Dispatcher, Waiting
from .nodeids import mode_of, node_of
from .protocol.opcodes import WRITE_CACHE, Opcode
from .protocol.requests import LENGTH, OPCODE, UNIQUE

SETTLED_S = 0.5
"""A younger request may be in the middle of a local step."""
_NOT_REPEATABLE = frozenset(
    {
        Opcode.CREATE,
        Opcode.LINK,
        Opcode.MKDIR,
        Opcode.MKNOD,
        Opcode.REMOVEXATTR,
        Opcode.RENAME,
        Opcode.RENAME2,
        Opcode.RMDIR,
        Opcode.SETXATTR,
        Opcode.SYMLINK,
        Opcode.UNLINK,
    }
)

CutOffModes = Callable[[], Mapping[int, float]]
"""By mode number, since when each client that cannot send has sent nothing, on trio's clock."""


class BlockedRequests:
    """The unanswered requests of the modes that are cut off."""

    def __init__(self, dispatcher: Dispatcher, cut_off: CutOffModes) -> None:
        self._waiting = dispatcher.waiting
        self._cut_off = cut_off

    def _split(self) -> tuple[list[Waiting], list[Waiting]]:
        modes = self._cut_off()
        blocked: list[Waiting] = []
        others: list[Waiting] = []
        for request in self._waiting.values():
            (blocked if _mode_of(request) in modes else others).append(request)
        return blocked, others

    @property
    def others(self) -> list[Waiting]:
        """The unanswered requests of the other modes."""
        return self._split()[1]

    @property
    def is_any(self) -> bool:
        return bool(self._split()[0])

    @property
    def are_settled(self) -> bool:
        """Whether they do nothing but wait."""
        latest_s = trio.current_time() - SETTLED_S
        return all(request.began_s <= latest_s for request in self._split()[0])

    def released_handles(self, mode: int) -> list[int]:
        """The handles that the kernel has given up, and whose RELEASE ``export`` ends."""
        return [
            request.arguments[0]
            for request in self._split()[0]
            if request.header[OPCODE] == Opcode.RELEASE and _mode_of(request) == mode
        ]

    def export(self) -> list[BlockedRecord]:
        since_s = self._cut_off()
        return [_export(request, since_s[_mode_of(request)]) for request in self._split()[0]]


def _mode_of(request: Waiting) -> int:
    return mode_of(node_of(request.header))


def _export(request: Waiting, cut_off_s: float) -> BlockedRecord:
    unique = request.header[UNIQUE]
    if request.header[OPCODE] == Opcode.RELEASE:
        return BlockedRecord(unique, error=0)
    if request.scope is not None and request.scope.cancel_called:
        return BlockedRecord(unique, error=request.cancelled_with)
    if request.began_s <= cut_off_s and not _is_repeatable(request):
        return BlockedRecord(unique, error=errno.EIO)
    message = request.request or bytes(request.buffer[: request.header[LENGTH]])
    return BlockedRecord(unique, message, is_signalled=request.is_signalled)


def _is_repeatable(request: Waiting) -> bool:
    if request.header[OPCODE] == Opcode.WRITE:
        _, _, _, flags, _, open_flags, _ = request.arguments
        return bool(flags & WRITE_CACHE) or not open_flags & os.O_APPEND
    return request.header[OPCODE] not in _NOT_REPEATABLE


def resume(dispatcher: Dispatcher, records: list[BlockedRecord]) -> None:
    """In the successor: start or end each request."""
    for record in records:
        if record.error is not None:
            dispatcher.end_inherited(record.unique, record.error)
            continue
        dispatcher.handle(memoryview(record.request), len(record.request))
        if record.is_signalled:  # the kernel reports only the first signal
            dispatcher.interrupt(record.unique)
