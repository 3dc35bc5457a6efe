"""Lets a lock file exclude other machines while the emulator serves the mount.

A call that creates a name only if that is free (``excludes_in``) is logged like any change, so it
keeps its place behind the earlier ones. It then waits for its transaction. If the planner finds the
name taken or the change refused, the change is withdrawn instead of becoming a conflict, and the
call fails.

The call waits where that of a connected mount does (`client/cache/claim_rule.py`), except in the
phase DISCONNECTED. If the change is blocked, the call waits for the upload or the move. It fails if
space is lacking, because only a user can end that wait (but see ``_may_stay_blocked``). A change
that the sender does not reach in time remains an ordinary one.

While the changes of a repository are compared as a whole (`reintegration/repositories.py`), no call
hastens them. A conflict would exchange the control directory in the middle of a command.
"""

import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from msgspec.structs import asdict, replace

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.meta import Change, EntryReply, Link, Open, Rename
from ...cache.claim_rule import excludes_in
from ...servers.session import opens
from ..tree.records import EntryKey, entries_of
from .connection import Connection
from .connectivity import Connectivity
from .control_directories import ControlDirectories, Role
from .emulator import Emulator
from .inode_numbers import InodeNumbers
from .mount_parts import MountParts
from .orphans import Orphans
from .phases import ConnectionPhase

log = logging.getLogger(__name__)

NAMES_MAX = 32
"""The last awaited names, whose changes a weakly connected mount sends without delay."""


@dataclass
class _Creation:
    """``end``: the end of the log after the call's changes. ``error``: why it was withdrawn."""

    request: Change[Any]
    end: int
    error: TideError | None = None


class ExclusiveCreations:
    """The exclusive creations of one mount."""

    def __init__(
        self,
        emulator: Emulator,
        connectivity: Connectivity,
        connection: Connection,
        numbers: InodeNumbers,
        orphans: Orphans,
        call: Callable[[Request[Any]], Awaitable[Any]],
        mount: Callable[[], MountParts],
    ) -> None:
        """``call``: has the servers or the emulator serve a request."""
        self.awaited: dict[int, _Creation] = {}
        """By number, the logged changes whose calls wait."""
        self._connectivity = connectivity
        self._connection = connection
        self._numbers = numbers
        self._call = call
        self._emulator = emulator
        self._log = emulator.log
        self._tree = emulator.tree
        self._orphans = orphans
        self._mount = mount
        self._names: deque[EntryKey] = deque(maxlen=NAMES_MAX)
        self._overdue = 0
        """The last change whose call gave up. Further calls would wait behind it in vain."""
        self._unsent_repository = 0, 0
        """A control directory and one of its changes, which saves the search while it is logged."""

    @property
    def awaited_until(self) -> int:
        """A call waits for a change below this number, or other machines for a lock's removal."""
        removals = (number for entry in self._names for number in self._log.changes_at(entry)[-1:])
        return max([*self.awaited, *removals], default=-1) + 1

    def concern(self, request: Request[Any]) -> bool:
        """Whether a program's request may have to wait, and so belongs to ``create``."""
        phase = self._connectivity.phase
        if phase is ConnectionPhase.DISCONNECTED or not isinstance(request, Change):
            return False
        return self._mount().claim_rule.must_wait(excludes_in(request))

    def note_shared(self, directory: int) -> None:
        """Record that another client has changed the entries of a directory."""
        self._mount().claim_rule.used_elsewhere(directory)

    async def create(self, request: Any) -> Any:
        """Serve a program's request. The sender's own requests must not wait for the sender."""
        is_orphan = self._orphans.concern(request)
        reply = await self._call(request)
        # No checkpoint lies between the logging and this line, so the change is not planned yet.
        numbers = self._log.changes_at(entries_of(request)[-1])
        if not numbers or self._connectivity.phase is ConnectionPhase.CONNECTED:
            return reply
        if self._must_wait(excludes_in(request)) and not self._would_send_repository(request):
            creation = _Creation(request, self._log.end)
            await self._wait(numbers[-1], creation)
            if creation.error is not None:
                if is_orphan and isinstance(request, Link):
                    self._orphans.add(request.inode)
                raise creation.error
            reply = await self._updated(request, reply)
        return reply

    def _must_wait(self, directory: int) -> bool:
        phase = self._connectivity.phase
        if phase is ConnectionPhase.DISCONNECTED or self._numbers.is_local_only(directory):
            return False
        return not self._connection.is_unsent(self._overdue)

    def _would_send_repository(self, request: Change[Any]) -> bool:
        """Whether a wait for a creation would begin to send the changes of a control directory.
        Those that are blocked have been compared."""
        controls = ControlDirectories(self._log)
        place = controls.of_entry(entries_of(request)[-1])
        if place is None:
            return False
        number = self._first_unsent(controls, place.top)
        return number is not None and not self._connection.is_blocked(number)

    def _first_unsent(self, controls: ControlDirectories, top: int) -> int | None:
        """A change of data or caches in a control directory that is compared as a whole."""
        is_offline = self._connectivity.phase.locks_are_local
        end = self._log.end if is_offline else self._log.offline_until
        known_top, number = self._unsent_repository
        if known_top == top and number < end and self._log.has(number):
            return number
        for inode in self._log.touched():
            number = min(self._log.trail(inode).own, default=end)
            known, entry = self._tree.inode(inode), self._tree.entry(inode)
            if number >= end or known is None or known.kind is Kind.DIRECTORY or entry is None:
                continue
            place = controls.of_entry(entry)
            if place and place.top == top and place.role in (Role.DATA, Role.CACHE):
                self._unsent_repository = top, number
                return number
        return None

    async def _wait(self, number: int, creation: _Creation) -> None:
        self.awaited[number] = creation
        self._names.append(entries_of(creation.request)[-1])
        directory = excludes_in(creation.request)
        try:
            await self._connection.wait_for_change(number)
            if self._connection.is_blocked(number):
                await self._outlast_hold(number)
        finally:
            self.awaited.pop(number, None)
        if self._connection.is_unsent(number) and creation.error is None:
            self._overdue = number
            path = self._tree.path(directory)
            log.warning("new names in %s exclude no other machine until the log is sent", path)

    async def _outlast_hold(self, number: int) -> None:
        """Wait until a blocked change is sent or withdrawn, or the mount is disconnected. The
        sender plans no blocked change, so such a change is not in flight."""
        while number in self.awaited and self._log.has(number):
            if self._connectivity.phase is ConnectionPhase.DISCONNECTED:
                return
            if self._connection.is_blocked(number) and (
                error := self._mount().lack_of_space(number)
            ):
                if self._may_stay_blocked(number):
                    return
                detail = "the name cannot reach the servers while changes wait for space"
                self.withdraw(number, TideError(error.code, detail))
            else:
                await self._connection.wait_for_decision()

    def _may_stay_blocked(self, number: int) -> bool:
        """Whether a call succeeds although another, full volume holds its change back, as it does
        all removals. An unsent removal of the same name still excludes the other machines. mv(1)
        uses RENAME_NOREPLACE, and would fail in every volume."""
        if self._mount().is_in_paused_volume(number):
            return False
        request = self.awaited[number].request
        follows_removal = self._log.changes_at(entries_of(request)[-1])[0] < number
        return follows_removal or isinstance(request, Rename)

    async def _updated(self, request: Request[Any], reply: Message) -> Message:
        """The reply after a transaction, which has replaced the local versions of its inodes."""
        is_connected = self._connectivity.phase is ConnectionPhase.CONNECTED
        if is_connected and opens(request) and isinstance(reply, EntryReply):
            with suppress(TideError):  # the file is then an orphan, or is announced later
                await self._call(Open(reply.attributes.inode, 0))
        current = {
            field: known.attributes()
            for field, value in asdict(reply).items()
            if isinstance(value, Attributes) and (known := self._tree.inode(value.inode))
        }
        if hasattr(reply, "leased"):
            reply = replace(reply, leased=False)
        return replace(reply, **current)

    def withdraw(self, number: int, error: TideError) -> None:
        """Fail the call of a change, which must not be in flight. If other calls have built on the
        change, it becomes an ordinary one."""
        creation = self.awaited.pop(number)
        if error.code is Code.EXISTS:
            self.note_shared(excludes_in(creation.request))
        if self._emulator.withdraw(number, creation.request, creation.end):
            creation.error = error
