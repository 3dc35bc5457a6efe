"""A tree that only one mount changes, and its model."""

import errno
import os
import threading
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

from ...testbed.time_source import now_s
from ..checkers import excused
from ..connection import Connection
from ..model import Plan, Step, ViolationError
from ..worker import InterruptedByFaultError, Worker
from . import tree_calls
from .allowances import may_withhold
from .file_calls import sync_directory
from .tree_calls import show_call, show_entry, show_path
from .tree_model import DIRECTORY, Call, Entry, Names, RefusedError, Tree

PREDICTED = "names and attributes behave as on a local disk"
PREFIX = "a fault leaves all durable changes of names, and a prefix of the others"
STEPS_SHOWN = 12


class PrivateTree:
    """The tree of ``owner``. A worker holds ``lock`` while it uses the tree.

    ``omitted``: the calls that the file system lacks. ``candidates``: the states that a fault can
    have left; empty if the state is known. ``results``: how many results were compared.
    """

    def __init__(self, owner: Worker, plan: Plan) -> None:
        self.owner = owner
        self.name = f"tree-{owner.mount.name}"
        self.lock = threading.Lock()
        self.omitted: Collection[str] = ()
        self.candidates: list[Tree] = []
        self.results = 0
        self._top = owner.directory / self.name
        self._buffers = plan.guarantees not in ("nfs", "uncached")
        self._states = [Tree()]
        """The last durable state, and each later one."""
        self._pending: list[Tree] = []
        """The state that the current call produces."""
        self._lossless: list[Tree] = []
        """The candidates that have every change whose call has returned."""
        self._synced_s = now_s()
        self._connection = Connection(owner)
        self._was_killed = False
        self._steps: deque[Step] = deque(maxlen=STEPS_SHOWN)

    @property
    def state(self) -> Tree:
        """The state if nothing was lost."""
        return self._states[-1]

    def change(self) -> None:
        """Make a random call."""
        self.call(tree_calls.choose(self.state, self.owner.rng, self.omitted))

    def call(self, call: Call) -> None:
        """Make a call, and compare its result."""
        errors: Collection[int] = ()
        try:
            self._pending = [self.state.after(call)]
        except RefusedError as refusal:
            errors = refusal.errors
        what = show_call(self.name, call)
        with suppress(OSError), self._operation(self.owner, what, errors) as step:
            tree_calls.perform(self._top, call)
        self._states += self._pending
        self._pending = []
        if not self._buffers:
            del self._states[:-1]
        self.results += 1
        if errors and not step.error:
            names = " or ".join(sorted(errno.errorcode[error] for error in errors))
            detail = f"{what} on {step.mount} succeeded instead of failing with {names}"
            raise ViolationError(PREDICTED, detail, self._steps, [self.name])

    def look(self) -> None:
        """Compare the attributes of a random name, or the listing of a random directory."""
        state, rng = self.state, self.owner.rng
        path = rng.choice([(), *state.names])
        shown, wrong = f"{self.name}/{show_path(path)}", ""
        if not path or (state.kind(path) == DIRECTORY and rng.random() < 0.5):
            with self._operation(self.owner, f"list {shown}") as step:
                names = sorted(os.listdir(self._top.joinpath(*path)))
                step.result = _show_names(names)
            if names != state.listing(path):
                wrong = _show_names(state.listing(path))
        else:
            with self._operation(self.owner, f"stat {shown}") as step:
                found = tree_calls.look_at(self._top.joinpath(*path), with_xattr=self._has_xattrs)
                step.result = show_entry(found)
            if not state.entry(path).matches(found):
                wrong = show_entry(state.entry(path))
        self.results += 1
        if wrong:
            detail = f"{step.what} on {step.mount} returned {step.result} instead of {wrong}"
            raise ViolationError(PREDICTED, detail, self._steps, [os.path.join(self.name, *path)])

    def sync(self) -> None:
        """Make the state durable."""
        with self._operation(self.owner, f"fsync {self.name}", reports=True):
            sync_directory(self._top)
        del self._states[:-1]
        self._synced_s = now_s()

    def interrupted(self, error: InterruptedByFaultError) -> None:
        """Note a fault of the owner. Only a killed client loses changes that have returned."""
        possible = self._states if error.restarted else [self.state]
        self._lossless += [self.state, *self._pending]
        self.candidates = [*self.candidates, *possible, *self._pending]
        self._pending = []
        self._was_killed |= error.restarted

    def recover(self) -> bool:
        """Find out which state the fault has left, and continue from that state. Return False if
        the state cannot be known yet: until a restarted ``coda`` mount is connected, it shows its
        cache, which can lack changes that the killed client has sent."""
        began_s = now_s()
        found = self._scan(self.owner)
        if self._was_killed:
            ended_s = now_s()
            self._connection.probe()
            if not self._connection.was_connected(began_s, ended_s):
                return False
        matching = [state for state in self.candidates if not state.differences(found)]
        self.results += 1
        if not matching:
            nearest = min(reversed(self.candidates), key=lambda one: len(one.differences(found)))
            raise self._violation(PREFIX, self.owner, nearest, found)
        if not any(state in matching for state in self._lossless):
            self.owner.ledger.use(excused.LOST_CHANGE, self._steps[-1].scope(self.name))
        # A state that predicts fewer times is implied by the others.
        self._states.append(min(matching, key=_predicted_times))
        self.candidates, self._lossless, self._was_killed = [], [], False
        self.sync()
        return True

    def verify(self, worker: Worker) -> None:
        """Compare the whole tree on any mount."""
        found = self._scan(worker)
        self.results += 1
        if self.state.differences(found):
            raise self._violation(PREDICTED, worker, self.state, found)

    def visit(self, worker: Worker) -> None:
        """Compare the tree on another mount, unless a fault can have delayed or lost changes."""
        try:
            self.verify(worker)
        except ViolationError:
            if not may_withhold(worker.log, self.owner.mount.name, self._synced_s):
                raise
            worker.ledger.use(excused.LOST_CHANGE, self._steps[-1].scope(self.name))

    @property
    def _has_xattrs(self) -> bool:
        return "setxattr" not in self.omitted

    def _scan(self, worker: Worker) -> dict[Names, Entry]:
        with self._operation(worker, f"read all of {self.name}") as step:
            found = tree_calls.scan(worker.directory / self.name, with_xattr=self._has_xattrs)
            step.result = f"{len(found)} entries"
        return found

    def _violation(
        self, guarantee: str, worker: Worker, state: Tree, found: dict[Names, Entry]
    ) -> ViolationError:
        path = state.differences(found)[0]
        expected = show_entry(state.entry(path) if path in state.names else None)
        detail = (
            f"{self.name}/{show_path(path)} on {worker.mount.name} is"
            f" {show_entry(found.get(path))} instead of {expected}"
        )
        nearest = ", compared with the nearest allowed state" if guarantee == PREFIX else ""
        return ViolationError(
            guarantee, detail + nearest, self._steps, [os.path.join(self.name, *path)]
        )

    @contextmanager
    def _operation(
        self, worker: Worker, what: str, expected: Collection[int] = (), *, reports: bool = False
    ) -> Iterator[Step]:
        try:
            with worker.operation(what, expected, file=self.name, reports=reports) as step:
                self._steps.append(step)
                yield step
        except ViolationError as error:
            raise ViolationError(PREDICTED, error.detail, self._steps, error.files) from None


def _show_names(names: list[str]) -> str:
    return ", ".join(show_path((name,)) for name in names) or "no names"


def _predicted_times(state: Tree) -> int:
    return sum(state.entry(path).mtime_s is not None for path in state.names)
