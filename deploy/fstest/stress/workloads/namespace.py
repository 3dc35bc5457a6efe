"""The workload ``namespace``: random calls on names and attributes, as in fsstress.

Each mount changes a tree of its own, whose model predicts every result. In addition, all mounts
race in one shared directory.

A *claim* is a name that all mounts try to create at the same moment. A *token* is a file that all
mounts rename between a few names.
"""

import errno
import os
import threading
from collections import defaultdict, deque
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import pairwise

from ...testbed.time_source import now_s
from ..checkers import excused
from ..model import Check, Setting, StressPlan, Verdict, ViolationError, WorkloadStep
from ..worker import ConnectedPeriods, InterruptedByFaultError, Worker
from . import tree_calls
from .base import WITHHELD, Workload, may_go_offline, may_withhold, once_caches_expire
from .file_calls import sync_directory
from .tree_calls import perform, show_call, show_entry, show_path, unsupported_verbs
from .tree_model import CallRefusedError, ModelEntry, Names, NodeKind, TreeCall, TreeState

PREDICTED = "names and attributes behave as on a local disk"
PREFIX = "a fault leaves all durable changes of names, and a prefix of the others"
STEPS_SHOWN = 12


class PrivateTree:
    """The tree of ``owner``. A worker holds ``lock`` while it uses the tree.

    ``omitted``: the calls that the file system lacks. ``candidates``: the states that a fault can
    have left; empty if the state is known. ``results``: how many results were compared.
    """

    def __init__(self, owner: Worker, plan: StressPlan) -> None:
        self.owner = owner
        self.name = f"tree-{owner.mount.name}"
        self.lock = threading.Lock()
        self.omitted: Collection[str] = ()
        self.candidates: list[TreeState] = []
        self.results = 0
        self._top = owner.directory / self.name
        self._buffers = plan.guarantees not in ("nfs", "uncached")
        self._states = [TreeState()]
        """The last durable state, and each later one."""
        self._pending: list[TreeState] = []
        """The state that the current call produces."""
        self._lossless: list[TreeState] = []
        """The candidates that have every change whose call has returned."""
        self._synced_s = now_s()
        self._connection = ConnectedPeriods(owner)
        self._was_killed = False
        self._steps: deque[WorkloadStep] = deque(maxlen=STEPS_SHOWN)

    @property
    def state(self) -> TreeState:
        """The state if nothing was lost."""
        return self._states[-1]

    def change(self) -> None:
        """Make a random call."""
        self.call(tree_calls.choose(self.state, self.owner.rng, self.omitted))

    def call(self, call: TreeCall) -> None:
        """Make a call, and compare its result."""
        errors: Collection[int] = ()
        try:
            self._pending = [self.state.after(call)]
        except CallRefusedError as refusal:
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
        state = self.state
        rng = self.owner.rng
        path = rng.choice([(), *state.names])
        shown = f"{self.name}/{show_path(path)}"
        wrong = ""
        if not path or (state.kind(path) == NodeKind.DIRECTORY and rng.random() < 0.5):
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
            nearest = min(
                reversed(self.candidates), key=lambda candidate: len(candidate.differences(found))
            )
            raise self._violation(PREFIX, self.owner, nearest, found)
        if not any(state in matching for state in self._lossless):
            self.owner.ledger.use(excused.LOST_CHANGE, self._steps[-1].scope(self.name))
        # A state that predicts fewer times is implied by the others.
        self._states.append(min(matching, key=_predicted_times))
        self.candidates = []
        self._lossless = []
        self._was_killed = False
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
            if not may_withhold(worker.log, self.name, self.owner.mount.name, self._synced_s):
                raise
            worker.ledger.use(excused.LOST_CHANGE, self._steps[-1].scope(self.name))

    @property
    def _has_xattrs(self) -> bool:
        return "setxattr" not in self.omitted

    def _scan(self, worker: Worker) -> dict[Names, ModelEntry]:
        with self._operation(worker, f"read all of {self.name}") as step:
            found = tree_calls.scan(worker.directory / self.name, with_xattr=self._has_xattrs)
            step.result = f"{len(found)} entries"
        return found

    def _violation(
        self, guarantee: str, worker: Worker, state: TreeState, found: dict[Names, ModelEntry]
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
    ) -> Iterator[WorkloadStep]:
        try:
            with worker.operation(what, expected, file=self.name, reports=reports) as step:
                self._steps.append(step)
                yield step
        except ViolationError as error:
            raise ViolationError(PREDICTED, error.detail, self._steps, error.files) from None


def _show_names(names: list[str]) -> str:
    return ", ".join(show_path((name,)) for name in names) or "no names"


def _predicted_times(state: TreeState) -> int:
    return sum(state.entry(path).mtime_s is not None for path in state.names)


ONE_WINNER = "exactly one mount creates a contested name"
CONSERVED = "concurrent renames neither lose nor duplicate a file"
SHARED = "shared"
CLAIM_EVERY_S = 0.5
CLAIM_WAIT_MAX_S = 0.08
TOKENS = 2
PLACES = 3
RENAMES_SHOWN = 11


class Races:
    """The races of one round. Each worker calls the methods in its own thread."""

    def __init__(self, workers: list[Worker]) -> None:
        self._workers = workers
        self._began_s = now_s()
        self._attempts: defaultdict[str, list[WorkloadStep]] = defaultdict(list)
        self._winners: dict[str, str] = {}
        self._renames: list[deque[WorkloadStep]] = [
            deque(maxlen=RENAMES_SHOWN) for _ in range(TOKENS)
        ]
        self._moves = dict.fromkeys(workers, 0)

    def prepare(self) -> None:
        """Create the directory and the tokens."""
        worker = self._workers[0]
        top = worker.directory / SHARED
        with worker.operation(f"create {SHARED} and its tokens"):
            top.mkdir()
            for token in range(TOKENS):
                (top / f"token-{token}.0").touch()
            sync_directory(top)

    def claim_if_due(self, worker: Worker) -> None:
        """Take part in the next claim if it begins soon."""
        number, elapsed_s = divmod(now_s() - self._began_s, CLAIM_EVERY_S)
        if CLAIM_EVERY_S - elapsed_s <= CLAIM_WAIT_MAX_S:
            worker.pause(CLAIM_EVERY_S - elapsed_s)
            self.claim(worker, f"claim-{number:.0f}")

    def claim(self, worker: Worker, name: str) -> None:
        """Try to create the name. A win counts once it is durable."""
        top = worker.directory / SHARED
        mount = worker.mount.name
        verb = worker.rng.choice(("create_exclusive", "mkdir"))
        what = f"{verb.replace('_', ' ')} {SHARED}/{name}, fsync"
        try:
            with worker.operation(what, [errno.EEXIST], file=SHARED, reports=True) as step:
                self._attempts[name].append(step)
                perform(top, TreeCall(verb, (name,)))
                sync_directory(top)
        except FileExistsError:
            return
        if (first := self._winners.setdefault(name, mount)) != mount:
            detail = f"both {first} and {mount} created {SHARED}/{name}"
            raise ViolationError(ONE_WINNER, detail, self._attempts[name], [SHARED])

    def move_token(self, worker: Worker) -> None:
        """Rename a token, trying its names in turn. Only a successful rename counts as checked."""
        token = worker.rng.randrange(TOKENS)
        top = worker.directory / SHARED
        names = [f"token-{token}.{place}" for place in worker.rng.sample(range(PLACES), PLACES)]
        for old, new in pairwise([*names, names[0]]):
            what = f"rename {SHARED}/{old} to {new}"
            with suppress(FileNotFoundError):
                with worker.operation(what, [errno.ENOENT], file=SHARED) as step:
                    os.rename(top / old, top / new)
                self._renames[token].append(step)
                self._moves[worker] += 1
                return

    def check(self) -> list[Check]:
        """Check the final listing on every mount."""
        for worker in self._workers:
            with worker.operation(f"list {SHARED}") as step:
                names = os.listdir(worker.directory / SHARED)
            self._check_tokens(names, step)
            self._check_claims(names, step)
        return [
            Check("namespace", ONE_WINNER, Verdict.PASSED, len(self._attempts)),
            Check("namespace", CONSERVED, Verdict.PASSED, sum(self._moves.values())),
        ]

    def _check_tokens(self, names: list[str], listing: WorkloadStep) -> None:
        for token, renames in enumerate(self._renames):
            found = sorted(name for name in names if name.startswith(f"token-{token}."))
            if len(found) != 1:
                listing.result = ", ".join(found) or f"no token-{token}"
                detail = f"token-{token} has {len(found)} names on {listing.mount}"
                raise ViolationError(CONSERVED, detail, [*renames, listing], [SHARED])

    def _check_claims(self, names: list[str], listing: WorkloadStep) -> None:
        for name, attempts in self._attempts.items():
            if name in self._winners and names.count(name) != 1:
                listing.result = f"{name} {names.count(name)} times"
                detail = (
                    f"{self._winners[name]} created {name}; {listing.mount} lists {listing.result}"
                )
                raise ViolationError(ONE_WINNER, detail, [*attempts, listing], [SHARED])
            if all(step.result == "EEXIST" for step in attempts):
                detail = f"every attempt to create the new name {SHARED}/{name} found it existing"
                raise ViolationError(ONE_WINNER, detail, attempts, [SHARED])


ACTIONS = {PrivateTree.change: 78, PrivateTree.look: 20, PrivateTree.sync: 2}
"""The relative frequency of each action of a tree's owner."""
TOKEN_SHARE = 0.1
VISIT_SHARE = 0.005


class Namespace(Workload):
    """See the module."""

    STEPS_PER_S = 25

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        plan = setting.plan
        self._trees = {worker: PrivateTree(worker, plan) for worker in workers}
        shares = len(workers) > 1 and not may_go_offline(plan)
        if len(workers) > 1 and not shares:
            self.omitted["shared names of namespace"] = WITHHELD
        self._races = Races(workers) if shares else None
        self._visits = shares and plan.guarantees != "nfs"
        self._recoveries = dict.fromkeys(workers, 0)

    def prepare(self) -> None:
        for worker, tree in self._trees.items():
            with worker.operation(f"mkdir {tree.name}"):
                top = worker.directory / tree.name
                top.mkdir()
                if not worker.mount.mode:
                    tree.omitted = unsupported_verbs(top)
                sync_directory(top)
        if self._races:
            self._races.prepare()

    def step(self, worker: Worker) -> None:
        rng = worker.rng
        if self._races:
            self._races.claim_if_due(worker)
            if rng.random() < TOKEN_SHARE:
                self._races.move_token(worker)
        visits = self._visits and rng.random() < VISIT_SHARE
        tree = self._trees[rng.choice(self.workers) if visits else worker]
        if tree.lock.acquire(blocking=False):
            try:
                self._use(worker, tree)
            finally:
                tree.lock.release()

    def _use(self, worker: Worker, tree: PrivateTree) -> None:
        if tree.owner is not worker:
            if not tree.candidates:
                tree.visit(worker)
        elif tree.candidates:
            self._recover(tree)
        else:
            worker.rng.choices([*ACTIONS], [*ACTIONS.values()])[0](tree)

    def _recover(self, tree: PrivateTree) -> None:
        self._recoveries[tree.owner] += tree.recover()

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        tree = self._trees[worker]
        with tree.lock:
            tree.interrupted(error)

    def finish(self, worker: Worker) -> None:
        tree = self._trees[worker]
        with tree.lock:
            tree.sync()  # also notices a client that was killed after the last step

    def check(self) -> list[Check]:
        for tree in self._trees.values():
            if tree.candidates:
                with suppress(InterruptedByFaultError):  # fsync can report an earlier error
                    self._recover(tree)
            for worker in self.workers:
                once_caches_expire(self.setting.plan, partial(tree.verify, worker))
        results = sum(tree.results for tree in self._trees.values())
        checks = [Check("namespace", PREDICTED, Verdict.PASSED, results)]
        if recoveries := sum(self._recoveries.values()):
            checks.append(Check("namespace", PREFIX, Verdict.PASSED, recoveries))
        return checks + (self._races.check() if self._races else [])
