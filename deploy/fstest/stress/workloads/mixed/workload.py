"""Chooses what each mount does next, and takes the laptop offline and back."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from ......fs.errors import TideError
from ....testbed.time_source import now_s
from ...checkers import excused
from ...checkers.offline_edits import HAS_CAUSE, SURVIVES
from ...model import Check, Setting, StressMount, Verdict, ViolationError
from ...worker import InterruptedByFaultError, Worker
from ..base import Workload
from ..catalogue import MIXED
from . import layout
from .actor import MixedActor, label_of
from .control import OFFLINE_MODE
from .documents import Documents, check_cause, document_in, listed_by
from .hoarded_files import AVAILABLE, HoardedFiles
from .layout import DOCUMENTS, FILES, LIMITED, WorkloadLayout
from .limited_files import LimitedFiles
from .own_files import PRIVATE, OwnFiles
from .snapshots import Snapshots
from .trash import Trash, is_nearly_full

ONLINE_S = 0.5, 2.0
OFFLINE_S = 1.5, 3.5
REINTEGRATING_MAX_S = 8
"""After this time the laptop is disconnected even if it has not sent everything."""


class Mixed(Workload):
    """Users, volumes, quotas, snapshots, the trash and offline periods."""

    STEPS_PER_S = 5

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._actors = {
            worker: MixedActor(worker, is_laptop=worker.mount == setting.laptop)
            for worker in workers
        }
        *self._ordinary, self._laptop = self._actors.values()
        self._layout = WorkloadLayout(setting, self.omitted)
        self._documents = Documents(self._ordinary)
        self._limited = LimitedFiles([*self._actors.values()], self._layout)
        self._files = OwnFiles([*self._actors.values()], self._layout)
        self._hoards = {
            actor: HoardedFiles(actor) for actor in self._actors.values() if actor.can_work_offline
        }
        self._trash: Trash | None = Trash(self._files)
        self._snapshots: Snapshots | None = Snapshots(self._files)
        self._switch_s = 0.0
        """When the laptop disconnects or reconnects next."""
        self._is_order_unknown = False
        self._restarted: set[MixedActor] = set()
        """The killed mounts that have not read their hoarded files since."""

    @classmethod
    def mounts(cls, setting: Setting) -> list[StressMount]:
        assert setting.laptop is not None
        return [*setting.mounts, setting.laptop]

    @classmethod
    def clean(cls, setting: Setting) -> None:
        layout.remove(setting)

    def prepare(self) -> None:
        """Try each part once, which also gives every guarantee a result that no fault affects."""
        os.umask(0o022)
        first = self._ordinary[0]
        self._layout.create(first.worker)
        self._documents.create()
        for hoard in self._hoards.values():
            hoard.create(self.setting)
        self._files.create(first)
        self._try_snapshots(first)
        self._files.remove(first, self._files.take(first))
        assert self._trash is not None
        if not self._trash.visit(first, restores=True) and not self._layout.has_volume:
            self._layout.omit("trash", "the volume's trash is disabled")
            self._trash = None
        if self._layout.quotas:
            self._limited.exceed(first)

    def _try_snapshots(self, actor: MixedActor) -> None:
        assert self._snapshots is not None
        try:
            self._snapshots.create(actor)
        except TideError as error:
            self._layout.refused("snapshots", error)
            self._snapshots = None
        else:
            self._snapshots.visit(actor)

    def step(self, worker: Worker) -> None:
        actor = self._actors[worker]
        with suppress(OSError):  # an expected error; the checks decide whether it was right
            if actor in self._restarted:  # before the laptop reconnects
                self._hoards[actor].read_all()
                self._restarted.discard(actor)
            if actor.is_laptop and (self._is_order_unknown or now_s() >= self._switch_s):
                self._switch(actor)
            actions = self._actions(actor)
            actor.rng.choices([*actions], [*actions.values()])[0](actor)

    def _actions(self, actor: MixedActor) -> dict[Callable[[MixedActor], object], float]:
        """What the mount can do now, with weights."""
        actions: dict[Callable[[MixedActor], object], float] = {
            self._files.change: 6,
            self._files.unprotect_directory: 0.3,
            self._files.read_as_other_user: 1,
        }
        if actor.paused and not actor.is_offline:  # other mounts may free space first
            actions[self._limited.end_pause] = 10
        if actor.is_laptop and not (actor.is_offline or actor.has_sent_all):
            return {**actions, lambda actor: actor.poll(now_s()): 20}  # let the offline log drain
        if actor in self._hoards:
            actions[self._hoards[actor].act] = 4
        if self._layout.quotas:  # a refusal can take 3 s, which also delays a reintegration
            actions[self._limited.change] = 2 if actor.is_laptop else 3
        if actor.is_offline or not actor.is_laptop:
            actions[self._documents.edit] = 12 if actor.is_offline else 5
        if not actor.is_offline and actor.has_sent_all:
            if self._trash is not None:
                actions[partial(self._trash.visit, restores=actor.rng.random() < 1 / 3)] = 1
            if self._snapshots is not None:
                actions[self._snapshots.act] = 1
        return actions

    def _switch(self, laptop: MixedActor) -> None:
        """Reconnect the laptop, or disconnect it once it has reintegrated."""
        if laptop.is_offline or self._is_order_unknown:
            laptop.reconnect()
            self._is_order_unknown = False
            self._switch_s = now_s() + laptop.rng.uniform(*ONLINE_S)
            return
        began_s = now_s()
        if not laptop.poll(began_s) and began_s < self._switch_s + REINTEGRATING_MAX_S:
            return
        with suppress(OSError):
            self._fill_cache(laptop)
            if laptop.poll(began_s):
                laptop.cached_s = began_s
        laptop.disconnect()
        self._switch_s = now_s() + laptop.rng.uniform(*OFFLINE_S)

    def _fill_cache(self, laptop: MixedActor) -> None:
        with laptop.calls("list the directories", FILES):
            top = laptop.worker.directory
            for directory in (top / FILES).iterdir():
                os.listdir(directory)
            if self._layout.quotas:
                os.listdir(top / LIMITED)
        self._documents.cache(laptop)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        actor = self._actors[worker]
        if actor in self._hoards and error.restarted:
            self._restarted.add(actor)
        if actor.is_laptop and error.restarted:
            self._is_order_unknown = True
            self._laptop.note_restart()

    def finish(self, worker: Worker) -> None:
        actor = self._actors[worker]
        if actor.is_laptop:
            worker.wait_until_mounted()
            actor.reconnect()
        if worker.mount.mode == OFFLINE_MODE:
            self._limited.drain(actor)

    def check(self) -> list[Check]:
        for actor in self._actors.values():
            actor.assess()
        self._documents.check_errors()
        first = self._ordinary[0]
        reader = self._laptop if first.worker.mount.mode == "nfs" else first  # with current names
        listed = [
            conflict
            for actor in self._actors.values()
            for conflict in listed_by(actor, self.setting)
        ]
        kept = {content for conflict in listed for content in conflict.kept}
        tree = reader.read_tree(FILES)
        checks = [Check(MIXED, SURVIVES, Verdict.PASSED, self._check_survival(reader, tree, kept))]
        documents = {document.name: document for document in self._documents.all}
        refused = {f"{LIMITED}/{charge.name}" for charge in self._limited.charges if charge.refused}
        for conflict in listed:
            check_cause(conflict, documents, refused)
        checks.append(Check(MIXED, HAS_CAUSE, Verdict.PASSED, len(listed) + len(documents)))
        for hoard in self._hoards.values():
            hoard.read_all()
        reads = sum(hoard.reads for hoard in self._hoards.values())
        checks.append(Check(MIXED, AVAILABLE, Verdict.PASSED, reads))
        if len(self._layout.users) > 1:
            checks.append(Check(MIXED, PRIVATE, Verdict.PASSED, len(self._files.denials)))
        if self._trash is not None:
            may_be_full = not self.setting.plan.is_temporary or is_nearly_full(self.setting.scratch)
            checks += self._trash.check(reader, may_be_full=may_be_full)
        if self._snapshots is not None:
            checks += self._snapshots.check(reader)
        if self._layout.quotas:
            checks += self._limited.check(reader)
        return checks

    def _check_survival(self, reader: MixedActor, tree: dict[str, bytes], kept: set[bytes]) -> int:
        end = reader.worker.recent[-1]
        count = 0
        for document in self._documents.all:
            files = {
                path.removeprefix(f"{DOCUMENTS}/"): content
                for path, content in tree.items()
                if document_in(path) == document.name
            }
            described = [f"{name}: {label_of(content)}" for name, content in files.items()]
            end.result = "; ".join(described) or f"no {document.name}"
            count += document.check_survival(files, kept, end)
        for file in self._files.all:
            possible = file.history.possible(now_s(), now_s())
            if possible is not None and tree.get(file.path) not in possible:
                end.result = f"{file.path}: {label_of(tree.get(file.path))}"
                detail = f"{file.path} should have {label_of(possible[0])} at the end"
                raise ViolationError(
                    SURVIVES, detail, [*file.history.steps(now_s()), end], [FILES / file.path]
                )
            if file.history.shows_damage(tree.get(file.path), now_s(), now_s()):
                reader.worker.ledger.use(excused.LOST_CHANGE, end.scope(FILES / file.path))
            count += possible is not None
        end.result = ""
        return count
