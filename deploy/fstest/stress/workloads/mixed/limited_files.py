"""Fills the volume LIMITED to its quotas, again and again."""

import errno
import threading
from contextlib import suppress
from itertools import count
from math import inf

from .....admin import quotas, volumes
from .....admin.leader.session import Session
from ....testbed.time_source import now_s
from ...checkers import excused
from ...checkers.offline_edits import SURVIVES
from ...checkers.quota_usage import (
    JUSTIFIED,
    WITHIN,
    Charge,
    check_limits,
    check_refusals,
    needs_excuse,
)
from ...model import Check, Verdict, ViolationError
from ...worker import InterruptedByFaultError
from ..catalogue import MIXED
from .actor import MixedActor, content_of, label_of
from .layout import LIMITED, VOLUME_BYTES, WorkloadLayout, on_leader, volume_name

ACCOUNTED = "the reported usage equals the sum of the files"
BLOCK_BYTES = 4096
BLOCKS_MAX = 12
RELEASE_MAX_S = 30
"""The session of a killed client holds its unnamed files until it expires."""
RETRY_S = 0.5
DRAIN_MAX_S = 60
REST_FACTOR = 2
"""A refusal can block its mount's worker for 3 s (docs/spec/volumes.md). No mount writes for
this multiple of that time, so that the other parts of the workload proceed."""


class LimitedFiles:
    """Files that are written once, and removed by the same mount."""

    def __init__(self, actors: list[MixedActor], layout: WorkloadLayout) -> None:
        self._layout = layout
        self.charges: list[Charge] = []
        self._live: dict[MixedActor, list[Charge]] = {actor: [] for actor in actors}
        self._numbers = count(1)
        self._rest_until_s = 0.0

    def change(self, actor: MixedActor) -> None:
        """Write a file, or remove one. A file whose write has failed is removed first."""
        live = self._live[actor]
        if live and not live[-1].write.is_complete:
            self._remove(actor, live[-1])
        elif len(live) > actor.rng.randrange(8):
            self._remove(actor, live[0])
        elif now_s() >= self._rest_until_s:
            self.write(actor, BLOCK_BYTES * actor.rng.randint(1, BLOCKS_MAX))

    def end_pause(self, actor: MixedActor) -> None:
        """Remove the file that has paused the mount's offline log, as
        docs/recipes/work-offline.md advises."""
        actor.poll(now_s())
        for charge in [*self._live[actor]]:
            if f"/{LIMITED}/{charge.name}:" in actor.paused:
                self._remove(actor, charge)

    def drain(self, actor: MixedActor) -> None:
        """End pauses until the mount has sent its files. The testbed reports a log that remains."""
        deadline_s = now_s() + DRAIN_MAX_S
        while now_s() < deadline_s:
            with suppress(InterruptedByFaultError, OSError):
                self.end_pause(actor)
            if all(charge.write.arrived_s < inf for charge in self._live[actor]):
                return
            threading.Event().wait(RETRY_S)

    def exceed(self, actor: MixedActor) -> None:
        """Write a file that fits, and one that cannot fit."""
        self.write(actor, BLOCK_BYTES)
        self.write(actor, VOLUME_BYTES)

    def write(self, actor: MixedActor, size: int) -> None:
        """Create a file. Without fsync(2), ``afs`` quarantines the data that the servers refuse."""
        user = actor.rng.choice(self._layout.users)
        name = f"file-{next(self._numbers)}"
        delivery = actor.plan(f"write {size} bytes to {LIMITED}/{name} as user {user}", size)
        delivery.syncs_data = False
        charge = Charge(name, user, delivery)
        self.charges.append(charge)
        self._live[actor].append(charge)
        try:
            with actor.change(delivery, LIMITED, user, [errno.EDQUOT]) as directory:
                directory.write(name, content_of(name, size), 0o644, syncs=False)
        except OSError as error:
            charge.refused = error.errno == errno.EDQUOT
            self._rest_until_s = now_s() + REST_FACTOR * (now_s() - delivery.step.began_s)
            self._remove(actor, charge)

    def _remove(self, actor: MixedActor, charge: Charge) -> None:
        removal = actor.plan(f"remove {LIMITED}/{charge.name}")
        charge.note_removal(removal)
        with (
            actor.change(removal, LIMITED, charge.user, [errno.EDQUOT]) as directory,
            suppress(FileNotFoundError),  # after a failed creation or an interrupted removal
        ):
            directory.unlink(charge.name)
        self._live[actor].remove(charge)

    def check(self, reader: MixedActor) -> list[Check]:
        """Check the history and the final usage."""
        limits = self._layout.quotas
        faults = reader.worker.log.faults()
        refusals = check_refusals(limits, self.charges, faults)
        for charge in self.charges:
            if charge.refused and needs_excuse(limits, self.charges, charge):
                scope = charge.write.step.scope(LIMITED / charge.name)
                reader.worker.ledger.use(excused.OCCUPIED_QUOTA, scope)
        return [
            Check(MIXED, WITHIN, Verdict.PASSED, check_limits(limits, self.charges)),
            Check(MIXED, JUSTIFIED, Verdict.PASSED, refusals),
            Check(MIXED, SURVIVES, Verdict.PASSED, self._check_survival(reader)),
            Check(MIXED, ACCOUNTED, Verdict.PASSED, self._check_usage(reader)),
        ]

    def _check_survival(self, reader: MixedActor) -> int:
        files = reader.read_tree(LIMITED)
        saved = [
            charge for charge in self.charges if charge.write.is_complete and charge.removal is None
        ]
        for charge in saved:
            content = content_of(charge.name, charge.write.size)
            if files.get(charge.name) != content:
                if charge.write.is_doubtful:
                    scope = charge.write.step.scope(LIMITED / charge.name)
                    reader.worker.ledger.use(excused.LOST_CHANGE, scope)
                    continue
                end = reader.worker.recent[-1]
                end.result = f"{charge.name}: {label_of(files.get(charge.name))}"
                detail = f"{LIMITED}/{charge.name} was saved, but is not stored"
                raise ViolationError(
                    SURVIVES, detail, [charge.write.step, end], [LIMITED / charge.name]
                )
        return len(saved)

    def _check_usage(self, reader: MixedActor) -> int:
        deadline_s = now_s() + RELEASE_MAX_S
        while True:
            with reader.calls(f"sum the sizes in {LIMITED}", LIMITED):
                statuses = [path.lstat() for path in (reader.worker.directory / LIMITED).iterdir()]
            summed: dict[int | None, int] = {None: sum(status.st_size for status in statuses)}
            for user in self._layout.users:
                summed[user] = sum(status.st_size for status in statuses if status.st_uid == user)
            step = reader.worker.recent[-1]
            step.result = f"{len(statuses)} files, {summed[None]} bytes"
            for quota in self._layout.quotas:
                if summed[quota.user] > quota.bytes_max:
                    detail = f"the files have {summed[quota.user]} bytes, which exceeds {quota}"
                    raise ViolationError(WITHIN, detail, [step])
            reported = on_leader(self._layout.setting, self._reported)
            wrong = [owner for owner, size in summed.items() if reported.get(owner, 0) != size]
            if not wrong:
                return len(summed)
            if now_s() > deadline_s:
                owner = "the volume" if wrong[0] is None else f"user {wrong[0]}"
                detail = (
                    f"the leader reports {reported.get(wrong[0], 0)} bytes for {owner}, and the"
                    f" files have {summed[wrong[0]]} bytes"
                )
                raise ViolationError(ACCOUNTED, detail, [step])
            threading.Event().wait(RETRY_S)

    async def _reported(self, session: Session) -> dict[int | None, int]:
        name = volume_name(self._layout.setting, LIMITED)
        owners = await quotas.reports(session, name)
        return {
            None: (await volumes.named(session, name)).stored_bytes,
            **{owner.id: owner.stored_bytes for owner in owners if owner.kind == "user"},
        }
