"""The workload ``namespace``: random calls on names and attributes, as in fsstress.

Each mount changes a tree of its own, whose model predicts every result. In addition, all mounts
race in one shared directory.
"""

from contextlib import suppress
from functools import partial

from ..model import Check, Setting, Verdict
from ..worker import InterruptedByFaultError, Worker
from .allowances import WITHHELD, may_go_offline, once_caches_expire
from .base import Workload
from .file_calls import sync_directory
from .name_races import Races
from .private_tree import PREDICTED, PREFIX, PrivateTree
from .tree_calls import unsupported_verbs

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
