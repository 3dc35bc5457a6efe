"""Tracks why logged changes must wait. `blocked.py` derives which changes do.

A change waits for one of three causes: the volume is *paused*, because it lacks space or quota, the
volume is frozen for a move, or the data is being uploaded in the background (`background.py`).
"""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import trio

from ....fs.concurrent_calls import each
from ....fs.errors import TideError
from ....fs.limits import INLINE_MAX_BYTES
from ....fs.messages.meta import GetSpace
from ...servers.open_gate import OpenGate
from ..disconnected.local import Local
from ..planner.units import LocalState
from .blocked import Obstacles, Uploading, volume_of
from .queries import AT_ONCE, Queries

RETRY_MIN_S = 0.5
RETRY_MAX_S = 30
HOPELESS_RETRY_S = 600
"""The interval while the free space is less than the size of the file, which may have holes."""


class Pause(NamedTuple):
    """``change`` was refused. ``near``: a remote inode in the volume."""

    change: int
    near: int
    size_bytes: int
    error: TideError
    description: str
    since_s: float
    tried_s: float
    cost_s: float


class Causes:
    """The paused and frozen volumes and the background uploads of one mount."""

    def __init__(self, local: Local) -> None:
        self.obstacles = Obstacles()
        """The present causes. Each change replaces this object."""
        self.watchers: list[Callable[[str, TideError], None]] = []
        """Each is called when a volume is paused, but not when a further attempt fails."""
        self._local = local
        self._tree = local.tree
        self._log = local.log
        self._paused: dict[int, Pause] = {}
        self._retried: set[int] = set()
        self._frozen: set[int] = set()
        self._is_resumed = False
        self._uploads: Uploading | None = None

    @property
    def description(self) -> str:
        """Why changes wait; empty if none does."""
        return "; ".join(
            self._paused[volume].description for volume in self._paused if self._lasts(volume)
        )

    def _lasts(self, volume: int) -> bool:
        """A pause ends when its change leaves the log, but not at once. A program that keeps saving
        the file would cause one attempt after the other, and nobody would see the pause."""
        pause = self._paused[volume]
        is_new = volume not in self._retried and trio.current_time() < pause.tried_s + RETRY_MIN_S
        return is_new or self._log.has(pause.change)

    @property
    def is_at_rest(self) -> bool:
        """Whether a change is paused, no attempt is requested, and no volume is frozen."""
        return not (self._is_resumed or self._frozen) and bool(self.description)

    def lack_of_space(self, change: int) -> TideError | None:
        """The refusal for which a blocked change waits. None: it may wait only for an upload or a
        move, which end without the user."""
        closed = sorted(self._paused.keys() - self._retried)
        state = LocalState(self._local)
        if (volume := volume_of(state, state.item(change))) in closed:
            return self._paused[volume].error
        if self._uploads is not None or self._frozen or not closed:
            return None
        return self._paused[closed[0]].error

    def is_in_paused_volume(self, change: int) -> bool:
        state = LocalState(self._local)
        return volume_of(state, state.item(change)) in self._paused

    @property
    def moving(self) -> str:
        """Which volumes are frozen; empty if none is."""
        paths = map(self._tree.path, sorted(self._frozen))
        return "; ".join(f"the volume at {path} is moving to another cluster" for path in paths)

    async def follow_moves(self, gate: OpenGate) -> None:
        """Block the changes in frozen volumes, behind which the others would wait."""
        frozen = set[int]()

        async def ask(root: int) -> None:
            with suppress(TideError):  # the sender handles it
                if not await gate.may_write(root):
                    frozen.add(root)

        if gate.is_switching:
            await each(
                ask, list(filter(self._tree.inode, sorted(self._tree.volume_roots()))), AT_ONCE
            )
        if frozen != self._frozen:
            self._frozen = frozen
            self._changed()

    def set_uploads(self, uploads: Uploading | None) -> None:
        """Record that the uploads have changed. None: there is none."""
        self._uploads = uploads
        self._changed()

    def pause(self, change: int, near: int, error: TideError, began_s: float) -> None:
        """Pause the volume of a change, whose attempt began at ``began_s``."""
        state = LocalState(self._local)
        now_s = trio.current_time()
        item = state.item(change)
        volume = volume_of(state, item)
        before = self._paused.get(volume)
        since_s = before.since_s if before and before.change == change else now_s
        path = state.tree.path(item.subject)
        self._paused[volume] = Pause(
            change,
            near,
            self._size(change),
            error,
            f"{path}: {error}",
            since_s,
            now_s,
            now_s - began_s,
        )
        self._retried.discard(volume)
        self._changed()
        if before is None:
            for watcher in self.watchers:
                watcher(path, error)

    def resume(self) -> None:
        """Try all volumes again, after any attempt that is in progress."""
        self._is_resumed = True

    def begin_attempt(self) -> None:
        """Release all volumes if ``resume`` was called. No attempt may be in progress."""
        if self._is_resumed:
            self._is_resumed = False
            self._retried = set(self._paused)
            self._changed()

    async def retry_due(self, queries: Queries) -> None:
        """Release the volumes for which another attempt is due."""
        for volume, pause in list(self._paused.items()):
            if not self._lasts(volume):
                del self._paused[volume]
                self._changed()
            elif volume not in self._retried and await self._is_due(queries, pause):
                self._retried.add(volume)
                self._changed()

    async def _is_due(self, queries: Queries, pause: Pause) -> bool:
        if not self._log.has(pause.change):
            return False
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
        known = self._tree.inode(LocalState(self._local).item(change).subject)
        size_bytes = known.stored_bytes if known and known.links else 0
        return size_bytes if size_bytes > INLINE_MAX_BYTES else 0

    def _changed(self) -> None:
        closed = (self._paused.keys() - self._retried) | self._frozen
        self.obstacles = Obstacles(frozenset(closed), self._uploads)
