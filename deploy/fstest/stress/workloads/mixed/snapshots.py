"""Creates, reads and removes snapshots of FILES while its files change."""

from collections import deque
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import NamedTuple

from ......fs.errors import TideError
from ......fs.messages.own_snapshots import NONCE_BYTES, CreateOwnSnapshot, RemoveOwnSnapshot
from ......fs.permissions import SUPERUSER
from ....testbed.time_source import now_s
from ...checkers import excused
from ...checkers.call_errors import NO_ERRORS
from ...checkers.delivery import UNSYNCED_S, faults_near
from ...model import Check, Verdict, ViolationError, WorkloadStep
from ..catalogue import MIXED
from ..snapshot_calls import relay
from .actor import MixedActor, label_of
from .layout import FILES
from .own_files import OwnFile, OwnFiles

HOLDS = "a snapshot holds exactly the changes that had completed"
CONSTANT = "a snapshot never changes"
INTERVAL_S = 4
RETAINED = 3
FILES_READ = 8
"""The files that are read in a visit during the load."""


class Reading(NamedTuple):
    """What a mount has read of a snapshot; None stands for a missing file."""

    step: WorkloadStep
    contents: dict[str, bytes | None]


@dataclass(eq=False)
class CreatedSnapshot:
    """``creation`` has succeeded."""

    name: str
    creation: WorkloadStep
    readings: list[Reading] = field(default_factory=list)

    @property
    def top(self) -> Path:
        """The snapshot's version of FILES."""
        return FILES / ".snapshots" / self.name


class Snapshots:
    """The snapshots of a round. A mount takes one out of ``_idle`` while it uses it."""

    def __init__(self, files: OwnFiles) -> None:
        self._files = files
        self._all: list[CreatedSnapshot] = []
        self._idle: deque[CreatedSnapshot] = deque()
        self._numbers = count(1)
        self._due_s = 0.0

    def create(self, actor: MixedActor) -> None:
        """Create a snapshot. Raises TideError if the servers refuse while no fault is active."""
        self._due_s = now_s() + INTERVAL_S
        name = f"snapshot-{next(self._numbers)}"
        request = CreateOwnSnapshot(0, SUPERUSER, name.encode(), actor.rng.randbytes(NONCE_BYTES))
        snapshot = CreatedSnapshot(name, relay(actor.worker, FILES, f"create {name}", request))
        self._all.append(snapshot)
        self._idle.append(snapshot)

    def act(self, actor: MixedActor) -> None:
        """Create a snapshot if one is due; otherwise read or remove one."""
        try:
            if now_s() >= self._due_s:
                self.create(actor)
            else:
                self.visit(actor)
        except TideError as error:
            step = actor.worker.recent[-1]
            detail = f"{step.what} on {step.mount} failed: {error}"
            raise ViolationError(NO_ERRORS, detail, actor.worker.recent) from None

    def visit(self, actor: MixedActor) -> None:
        """Read the files that changed around the creation of a snapshot."""
        try:
            snapshot = self._idle.popleft()
        except IndexError:
            return
        if snapshot in self._all[1:-RETAINED] and snapshot.readings:
            request = RemoveOwnSnapshot(0, SUPERUSER, snapshot.name.encode())
            relay(actor.worker, FILES, f"remove {snapshot.name}", request)
            return
        try:
            self._read_some(actor, snapshot)
        finally:
            self._idle.append(snapshot)

    def _read_some(self, actor: MixedActor, snapshot: CreatedSnapshot) -> None:
        files = sorted(self._files.all[:], key=lambda file: _distance_s(file, snapshot.creation))
        contents: dict[str, bytes | None] = {}
        began_s = now_s()
        with actor.calls(f"read {snapshot.name}", snapshot.top) as directory:
            for file in files[:FILES_READ]:
                try:
                    contents[file.path] = directory.read(file.path)
                except FileNotFoundError:
                    contents[file.path] = None
        snapshot.readings.append(Reading(WorkloadStep(actor.name, "", began_s, now_s()), contents))
        if present := [file for file in files[:FILES_READ] if contents[file.path] is not None]:
            file = actor.rng.choice(present)
            where = f" in {snapshot.name}"
            self._files.expect_denial(actor, file, snapshot.top, file.path, where, ())

    def check(self, reader: MixedActor) -> list[Check]:
        """Read the remaining snapshots completely, and check all readings."""
        for snapshot in self._idle:
            tree = reader.read_tree(snapshot.top)
            contents = {**dict.fromkeys(file.path for file in self._files.all), **tree}
            snapshot.readings.append(Reading(reader.worker.recent[-1], contents))
        decided = compared = 0
        for snapshot in self._all:
            decided += sum(
                self._check_contents(snapshot, reading, reader) for reading in snapshot.readings
            )
            compared += self._check_constancy(snapshot, reader)
        return [
            Check(MIXED, HOLDS, Verdict.PASSED, decided),
            Check(MIXED, CONSTANT, Verdict.PASSED, compared),
        ]

    def _check_contents(
        self, snapshot: CreatedSnapshot, reading: Reading, reader: MixedActor
    ) -> int:
        creation = snapshot.creation
        decided = 0
        for file in self._files.all:
            if file.path not in reading.contents:
                continue
            period = creation.began_s, creation.ended_s or now_s()
            if (possible := file.history.possible(*period)) is None:
                if file.history.shows_damage(reading.contents[file.path], *period):
                    scope = creation.scope(snapshot.top / file.path)
                    reader.worker.ledger.use(excused.LOST_CHANGE, scope)
                continue
            decided += 1
            if (content := reading.contents[file.path]) not in possible:
                detail = (
                    f"{snapshot.name} has {label_of(content)} for {file.path}, instead of"
                    f" {' or '.join(map(label_of, possible))}"
                )
                read = _read_step(snapshot, reading, file.path)
                steps = [*file.history.steps(read.began_s), creation, read]
                raise ViolationError(
                    HOLDS, detail, sorted(steps, key=lambda step: step.began_s), [FILES / file.path]
                )
        return decided

    def _check_constancy(self, snapshot: CreatedSnapshot, reader: MixedActor) -> int:
        """A power loss can change data that was unsynced at the creation, as in the live file."""
        creation = snapshot.creation
        compared = 0
        ended_s = creation.ended_s or now_s()
        faults = faults_near(reader.worker.log.faults(), creation.began_s, ended_s + UNSYNCED_S)
        lost_power = any(fault.loses_power for fault in faults)
        synced = {
            file.path
            for file in self._files.all
            if file.history.possible(creation.began_s, ended_s) is not None
        }
        doubtful = {file.path for file in self._files.all if file.history.is_doubtful(ended_s)}
        first: dict[str, Reading] = {}
        for reading in snapshot.readings:
            for path, content in reading.contents.items():
                earlier = first.setdefault(path, reading)
                compared += earlier is not reading
                if earlier.contents[path] != content:
                    if lost_power and (path in doubtful or path not in synced):
                        scope = reading.step.scope(snapshot.top / path)
                        reader.worker.ledger.use(excused.LOST_CHANGE, scope)
                        continue
                    reads = [
                        _read_step(snapshot, differing, path) for differing in (earlier, reading)
                    ]
                    detail = f"{path} in {snapshot.name} differs between two reads"
                    raise ViolationError(CONSTANT, detail, [creation, *reads], [FILES / path])
        return compared


def _distance_s(file: OwnFile, creation: WorkloadStep) -> float:
    times = [state.delivery.step.began_s for state in file.history.states]
    return min((abs(time_s - creation.began_s) for time_s in times), default=float("inf"))


def _read_step(snapshot: CreatedSnapshot, reading: Reading, path: str) -> WorkloadStep:
    step = reading.step
    result = label_of(reading.contents[path])
    return WorkloadStep(
        step.mount, f"read {path} in {snapshot.name}", step.began_s, step.ended_s, result
    )
