"""Lets the slow uploads of a plan continue in the background, while other changes are sent.

The sender drops the plan, and blocks the changes that need the data (`blocked.py`). When the
staging files are complete, it plans again, and the new uploads resume them (`resuming.py`).
"""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import trio

from ....fs.errors import TideError
from ....fs.messages.meta import Publish
from ..disconnected.connection import LARGE_BYTES
from ..planner.plan import Plan
from ..planner.units import Item
from .resuming import ResumingUploader
from .rounds import Round

JOBS_MAX = 3
"""While this many jobs are in the background, further large files wait."""


class DeferredError(Exception):
    """A plan is dropped, because its uploads continue in the background."""


@dataclass(eq=False)
class Job:
    """The large uploads of one plan, and the ``changes`` that need them."""

    plan: Plan
    rounds: list[Round]
    changes: set[int]
    began_s: float = field(default_factory=trio.current_time)
    ended: trio.Event = field(default_factory=trio.Event)
    error: TideError | None = None
    resources: AsyncExitStack = field(default_factory=AsyncExitStack)


class Background:
    """The jobs of one session. It is false if it has none."""

    def __init__(self, uploader: ResumingUploader, nursery: trio.Nursery) -> None:
        self._uploader = uploader
        self._rounds = uploader.rounds
        self._tree = uploader.tree
        self._connection = uploader.connection
        self._containers = uploader.containers
        self._nursery = nursery
        self._jobs: list[Job] = []

    def __bool__(self) -> bool:
        return bool(self._jobs)

    @property
    def is_full(self) -> bool:
        """Whether no further job may start."""
        return len(self._jobs) >= JOBS_MAX

    async def run(
        self,
        job: Job,
        upload: Callable[[], Awaitable[object]],
        resources: AsyncExitStack,
        wait_ms: int,
    ) -> None:
        """Run a job. After ``wait_ms``, let it take the ``resources``, and raise DeferredError."""
        self._nursery.start_soon(self._upload, job, upload)
        try:
            with trio.move_on_after(wait_ms / 1000):
                await job.ended.wait()
        finally:
            if not job.ended.is_set():
                job.resources.push_async_exit(resources.pop_all())
                self._jobs.append(job)
                self._rounds.begin(job.rounds)
        if not job.ended.is_set():
            raise DeferredError
        if job.error is not None:
            raise job.error

    async def _upload(self, job: Job, upload: Callable[[], Awaitable[object]]) -> None:
        try:
            async with job.resources:
                await upload()
        except TideError as error:
            job.error = error
        job.ended.set()
        self._connection.wake_sender()

    def join(self, plan: Plan) -> None:
        """Raise DeferredError if a plan needs a file of a job, as a copy of that file does."""
        for job in self._jobs:
            inodes = {upload_round.inode for upload_round in job.rounds}
            if changes := {step.change for step in plan.steps if step.source in inodes}:
                job.changes |= changes
                raise DeferredError

    def take_ended(self) -> Job | None:
        """Remove a job that has ended. Until then, it still ``delays`` its changes."""
        job = next((job for job in self._jobs if job.ended.is_set()), None)
        if job is not None:
            self._jobs.remove(job)
            for upload_round in job.rounds:
                self._rounds.end(upload_round, is_complete=job.error is None)
        return job

    def delays(self, item: Item) -> bool:
        """Whether a change itself waits for a job. A large file that has replaced one of the job
        does too, because the staging file will be the basis of its delta transfer."""
        if any(item.number in job.changes for job in self._jobs):
            return True
        if not isinstance(item.request, Publish):
            return False
        inode = item.subject
        if self._rounds.is_running(inode):
            return True
        container = self._containers.newest(inode)
        entry = self._tree.entry(inode)
        if (
            container is None
            or self._uploader.unsent_bytes(container, self._uploader.prefix_bytes(container))
            <= LARGE_BYTES
        ):
            return False
        return self.is_full or any(
            upload_round.entry == entry for job in self._jobs for upload_round in job.rounds
        )
