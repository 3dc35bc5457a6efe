"""Pauses the changes of a volume that lacks space or quota, and decides when to try again.

The changes of other volumes continue, except for removals and what depends on them: mv(1) between
volumes removes a file whose copy may be waiting.
"""

from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

import trio

from ....fs.attributes import Kind
from ....fs.codec import unpack
from ....fs.errors import TideError
from ....fs.limits import INLINE_MAX_BYTES
from ....fs.messages.meta import GetSpace, Publish, RemoveDirectory, Unlink
from ..disconnected import records
from ..disconnected.local import Local
from ..disconnected.records import directories_of
from ..planner.units import Item, LocalState
from .queries import Queries

RETRY_MIN_S, RETRY_MAX_S = 0.5, 30
HOPELESS_RETRY_S = 600
"""The interval while the free space is less than the size of the file, which may have holes."""


class Pause(NamedTuple):
    """``change`` was refused. ``near``: a remote inode in the volume."""

    change: int
    near: int
    size_bytes: int
    description: str
    since_s: float
    tried_s: float
    cost_s: float


class Pauses:
    """The paused volumes of one mount."""

    def __init__(self, local: Local) -> None:
        self.held: set[int] = set()
        """The changes that must wait."""
        self.watchers: list[Callable[[str, TideError], None]] = []
        """Each is called when a volume is paused, but not when a further attempt fails."""
        self._local = local
        self._paused: dict[int, Pause] = {}
        self._retried: set[int] = set()
        self._examined = self._skipped = 0
        """All changes up to these numbers are classified, and are held or sent."""
        self._is_resumed = False

    @property
    def description(self) -> str:
        """Why changes wait; empty if none does."""
        waiting = (one for one in self._paused.values() if self._local.log.has(one.change))
        return "; ".join(one.description for one in waiting)

    @property
    def holds_all(self) -> bool:
        """Whether the log has changes, and all are held. ``sendable`` classifies new changes."""
        log = self._local.log
        return bool(log) and all(one in self.held for one, _ in log.all(self._skipped))

    @property
    def hold_all(self) -> bool:
        """Whether only paused changes remain, and no attempt is due."""
        return self.holds_all and not self._is_resumed and bool(self.description)

    def pause(self, change: int, near: int, error: TideError, began_s: float) -> None:
        """Pause the volume of a change, whose attempt began at ``began_s``."""
        state, now_s = LocalState(self._local), trio.current_time()
        item = state.item(change)
        volume = _volume_of(state, item)
        before = self._paused.get(volume)
        since_s = before.since_s if before and before.change == change else now_s
        path = state.tree.path(item.subject)
        self._paused[volume] = Pause(
            change, near, self._size(change), f"{path}: {error}", since_s, now_s, now_s - began_s
        )
        self._retried.discard(volume)
        self._reset()
        if before is None:
            for watcher in self.watchers:
                watcher(path, error)

    def resume(self) -> None:
        """Try all volumes again, after any attempt that is in progress."""
        self._is_resumed = True

    async def retry_due(self, queries: Queries) -> None:
        """Release the volumes for which another attempt is due."""
        for volume, pause in list(self._paused.items()):
            if not self._local.log.has(pause.change):
                self._paused.pop(volume, None)
                self._reset()
            elif volume not in self._retried and await self._is_due(queries, pause):
                self._retried.add(volume)
                self._reset()

    async def _is_due(self, queries: Queries, pause: Pause) -> bool:
        waited_s = trio.current_time() - pause.tried_s
        interval_s = min((pause.tried_s - pause.since_s) / 10, RETRY_MAX_S)
        if waited_s > HOPELESS_RETRY_S or self._size(pause.change) < pause.size_bytes:
            return True
        if waited_s < max(RETRY_MIN_S, interval_s, pause.cost_s):
            return False
        try:
            return (await queries.meta.call(GetSpace(pause.near))).free_bytes >= pause.size_bytes
        except TideError:
            return True

    def _size(self, change: int) -> int:
        """The space that the staging file of a change needs."""
        known = self._local.tree.inode(LocalState(self._local).item(change).subject)
        size_bytes = known.stored_bytes if known and known.links else 0
        return size_bytes if size_bytes > INLINE_MAX_BYTES else 0

    def _reset(self) -> None:
        self.held.clear()
        self._examined = self._skipped = 0

    async def sendable(self, count: int) -> list[int]:
        """The first ``count`` changes that need not wait."""
        if self._is_resumed:
            self._is_resumed, self._retried = False, set(self._paused)
            self._reset()
        log, paused = self._local.log, self._paused.keys() - self._retried
        while paused and (some := [one for one, _ in islice(log.all(self._examined), count)]):
            state = LocalState(self._local)
            for item in map(state.item, some):
                if _volume_of(state, item) in paused or (self.held and self._depends(state, item)):
                    self.held.add(item.number)
            self._examined = some[-1]
            await trio.lowlevel.checkpoint()
        found = list(
            islice((one for one, _ in log.all(self._skipped) if one not in self.held), count)
        )
        self._skipped = min([self._examined, *(one - 1 for one in found[:1])])
        return found

    def _depends(self, state: LocalState, item: Item) -> bool:
        """Whether a change, or one that it needs, is a removal or follows a held change."""
        found, todo = {item.number}, [item]
        for one in todo:
            if _may_end_a_move(state, one) or not self.held.isdisjoint(
                [one.number, *state.prerequisites(one)]
            ):
                return True
            more = {*state.needs(one), *state.protections(one)} - found
            found |= more
            todo.extend(map(state.item, more))
        return False


def _may_end_a_move(state: LocalState, item: Item) -> bool:
    """Any removal may, except that of a companion, which shares the fate of its main file. So may
    emptying a file, and replacing it with a symbolic link."""
    if isinstance(item.request, Publish):
        return not item.request.size and not state.own(item.subject)[0].change.made
    if not isinstance(item.request, Unlink | RemoveDirectory):
        return bool(item.change.displaced) and state.is_kind(item.subject, Kind.SYMLINK)
    files = state.set_of(entry := (item.request.parent, item.request.name))
    return files is None or entry == files.main


def _volume_of(state: LocalState, item: Item) -> int:
    packed = state.tree.kv.get(records.VOLUME_ROOTS)
    roots = () if packed is None else unpack(packed)
    path = state.upwards(min(directories_of(item.request), default=item.subject))
    return next((one for one in path if one in roots), 0)
