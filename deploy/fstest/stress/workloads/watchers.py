"""All mounts create, rename and remove files in one directory, which all of them watch.

In every second period, each mount also watches the directories of the other workloads. Their checks
then show whether replayed changes disturb anything. The other periods leave their write leases
undisturbed.
"""

import json
import os
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple

from ...testbed.time_source import now_s
from ..checkers import excused
from ..checkers.excuses import Scope
from ..model import CannotContinueError, Check, Setting, Verdict, ViolationError, WorkloadStep
from ..worker import STATS, InterruptedByFaultError, Worker
from .base import Workload, after_late_error
from .file_calls import sync_directory
from .inotify_calls import Inotify, Mask

NAME = "watchers"
ONCE = "inotify reports each change of a name once on every mount"
PERIOD_S = 12.0
OTHER_WATCHES_MAX = 200
WAIT_S = 100.0
POLL_S = 0.1

_APPEARS = "appears"
_DISAPPEARS = "disappears"
_EFFECTS = {
    Mask.CREATE: _APPEARS,
    Mask.MOVED_TO: _APPEARS,
    Mask.DELETE: _DISAPPEARS,
    Mask.MOVED_FROM: _DISAPPEARS,
}


class _Change(NamedTuple):
    """A durable change, with each name that it affects, and the effect."""

    step: WorkloadStep
    effects: list[tuple[str, str]]


@dataclass
class _Watcher:
    """A watch that lasts until the mount's client is killed. ``ready_s``: since when the mount is
    known to have found it. ``trouble``: the last loss that the mount has reported."""

    worker: Worker
    inotify: Inotify
    began_s: float
    ready_s: float = inf
    ended_s: float = inf
    trouble: str = ""
    seen: Counter[tuple[str, str]] = field(default_factory=Counter)

    def drain(self) -> None:
        for event in self.inotify.read():
            if effect := _EFFECTS.get(event.mask):
                self.seen[event.name, effect] += 1


class Watchers(Workload):
    """No name is used twice, and each change is synced, so that it cannot merge with the next."""

    STEPS_PER_S = 4

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._numbers = count(1)
        self._began_s = now_s()
        self._names: dict[Worker, str] = {}
        self._changes: dict[Worker, list[_Change]] = {worker: [] for worker in workers}
        self._watchers: dict[Worker, _Watcher] = {}
        self._ended: list[_Watcher] = []
        self._others: dict[Worker, tuple[Inotify, list[Path]]] = {}

    def step(self, worker: Worker) -> None:
        """Make one change, and read the events."""
        self._watch(worker)
        self._change(worker, self._names.pop(worker, ""))
        if (now_s() - self._began_s) // PERIOD_S % 2:
            self.finish(worker)
        else:
            self._watch_others(worker)

    def _change(self, worker: Worker, old: str) -> None:
        top = worker.directory
        new = f"{worker.mount.name}-{next(self._numbers)}"
        if not old:
            what = f"create {new}"
            effects = [(new, _APPEARS)]
        elif worker.rng.random() < 1 / 2:
            what = f"rename {old} to {new}"
            effects = [(old, _DISAPPEARS), (new, _APPEARS)]
        else:
            what = f"remove {old}"
            effects = [(old, _DISAPPEARS)]
            new = ""
        with worker.operation(f"{what}, fsync", reports=True) as step:
            if not old:
                (top / new).touch(exist_ok=False)
            elif new:
                (top / old).rename(top / new)
            else:
                (top / old).unlink()
            sync_directory(top)
        self._changes[worker].append(_Change(step, effects))
        if worker.mount.mode != "coda":  # the offline log merges even synced changes
            self._names[worker] = new

    def _watch(self, worker: Worker) -> _Watcher:
        """The watcher of a mount, with its events so far."""
        watcher = self._watchers.get(worker)
        faults = worker.log.since(watcher.began_s) if watcher else []
        if watcher and any(worker.mount.name in fault.restarts for fault in faults):
            watcher.drain()
            watcher.inotify.close()
            watcher.ended_s = now_s()
            self._ended.append(self._watchers.pop(worker))
            watcher = None
        if watcher is None:
            began_s = now_s()
            inotify = _new_inotify()
            try:
                with worker.operation(f"watch {NAME}"):
                    inotify.add(worker.directory)
            except BaseException:
                inotify.close()
                raise
            watcher = self._watchers[worker] = _Watcher(worker, inotify, began_s)
        watcher.drain()
        status = _status(worker)
        watcher.trouble = status["trouble"]
        if status["watches"] and status["feeds"]:
            watcher.ready_s = min(watcher.ready_s, now_s())
        return watcher

    def _watch_others(self, worker: Worker) -> None:
        """Watch the subdirectories of one more directory of the round, and discard the events."""
        if worker not in self._others:
            self._others[worker] = _new_inotify(), [worker.directory.parent]
        inotify, directories = self._others[worker]
        inotify.read()
        parent = worker.rng.choice(directories)
        with suppress(OSError), os.scandir(parent) as entries:  # the tree keeps changing
            for path in [Path(entry) for entry in entries if entry.is_dir(follow_symlinks=False)]:
                if path not in directories and len(directories) < OTHER_WATCHES_MAX:
                    inotify.add(path)
                    directories.append(path)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Drop the watches on the other workloads, which a new client would not have."""
        self.finish(worker)

    def finish(self, worker: Worker) -> None:
        """Stop watching the other workloads."""
        if worker in self._others:
            self._others.pop(worker)[0].close()

    def check(self) -> list[Check]:
        """Wait for a last change of each mount, which follows all its others in the feed."""
        for worker in self.workers:
            self._wait(worker, lambda watcher: watcher.ready_s < inf)
        for worker in self.workers:
            after_late_error(self, worker, partial(self._change, worker, ""))
        last = [changes[-1].effects[0] for changes in self._changes.values()]
        for worker in self.workers:
            self._wait(worker, lambda watcher: all(watcher.seen[effect] for effect in last))
        checked = 0
        for watcher in (*self._ended, *self._watchers.values()):
            for changes in self._changes.values():
                for change in self._due(watcher, changes):
                    if excuse := _check(watcher, change):
                        return [Check(NAME, ONCE, Verdict.UNKNOWN, checked, excuse)]
                    checked += 1
        troubles = "; ".join({watcher.trouble for watcher in self._watchers.values()} - {""})
        unchecked = troubles or "no mount has found its watch"
        return [Check(NAME, ONCE, Verdict.PASSED, checked, if_unchecked=unchecked)]

    def _wait(self, worker: Worker, condition: Callable[[_Watcher], bool]) -> None:
        until_s = now_s() + WAIT_S / len(self.workers)
        while not condition(watcher := self._watch(worker)) and now_s() < until_s:
            if watcher.trouble and watcher.ready_s == inf:
                return
            Event().wait(POLL_S)

    def _due(self, watcher: _Watcher, changes: list[_Change]) -> list[_Change]:
        """The changes of one mount that a watcher must have seen: if its client was killed, those
        before the last one that it has seen. Reintegration does not retain the order."""
        due = [change for change in changes if change.step.began_s > watcher.ready_s]
        if self._watchers[watcher.worker] is watcher:
            return due
        seen = [change for change in due if all(watcher.seen[effect] for effect in change.effects)]
        required = seen
        if seen and watcher.worker.mount.mode != "coda":
            required = due[: due.index(seen[-1]) + 1]
        if len(required) < len(due):
            scope = Scope(".", watcher.worker.mount.name, watcher.ended_s, watcher.ended_s)
            watcher.worker.ledger.use(excused.KILLED, scope)
        return required


def _check(watcher: _Watcher, change: _Change) -> str:
    """Raise ViolationError unless a change was seen once. Returns a loss that was reported."""
    for name, effect in change.effects:
        times = watcher.seen[name, effect]
        detail = f"{watcher.worker.mount.name} got {times} events that {name} {effect}"
        if not times and watcher.trouble:
            return f"{detail}, and reports: {watcher.trouble}"
        if times != 1:
            raise ViolationError(ONCE, detail, [change.step], [name])
    return ""


def _status(worker: Worker) -> dict[str, Any]:
    with worker.operation("query the state of inotify", counted=False):
        status: dict[str, Any] = json.loads(os.getxattr(worker.mount.point, STATS))["inotify"]
    return status


def _new_inotify() -> Inotify:
    try:
        return Inotify()
    except OSError as error:
        raise CannotContinueError(
            f"inotify_init: {error.strerror}; raise the sysctl fs.inotify.max_user_instances"
        ) from None
