"""Runs restores in the background, so that a restore outlasts its request and its page."""

import errno
import itertools
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import msgspec
import trio
from starlette.requests import Request

from ...api.admin.asynchronous import AsyncAdmin
from ...api.admin.connecting import connect_async
from ...api.connect.connecting import TIMEOUT_S
from ..context import Context
from ..web import body, message_of

log = logging.getLogger(__name__)

WAIT_S = 2
"""A restore that ends within this time is answered directly, and is not listed."""
RUNNING_MAX = 4
ENDED_MAX = 20
_IN_THE_PAGE = {
    "pass replace=True, or another path as `to`": "choose another path",
    "the call with replace=True": "the restore, and let it replace the target",
    "pass another path as `to`": "choose another path",
    "give another path as `to`": "choose another path",
    "as list_trash() shows it": "as the page Trash shows it",
    "repeat the call": "repeat the restore",
}
"""The remedies of the library, in the terms of the page."""


class _FromSnapshot(msgspec.Struct, forbid_unknown_fields=True):
    directory: str
    snapshot: str
    entry: str = "."
    volume: str | None = None
    to: str | None = None
    replace: bool = False


class _FromTrash(msgspec.Struct, forbid_unknown_fields=True):
    path: str
    in_trash: str
    volume: str | None = None
    to: str | None = None


class _Chosen(msgspec.Struct):
    id: int


@dataclass
class RestoreJob:
    """One restore. ``state``: running, done or failed. ``previous``: the snapshot with the replaced
    files. ``earlier``: the deletions that stay in the trash. ``skipped`` and ``confined``: see
    ``TrashRestore``."""

    id: int
    volume: str | None
    target: str
    state: str = "running"
    names: int = 0
    copied_bytes: int = 0
    previous: str = ""
    earlier: int = 0
    skipped: tuple[str, ...] = ()
    confined: tuple[str, ...] = ()
    error: str = ""

    def report(self, names: int, copied_bytes: int = 0) -> None:
        self.names = names
        self.copied_bytes = copied_bytes


Work = Callable[[AsyncAdmin, RestoreJob], Awaitable[None]]


class Restores:
    """The restores of one dashboard. All have the permissions of the dashboard's user."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._ids = itertools.count(1)
        self._jobs: dict[int, RestoreJob] = {}
        self._scopes: dict[int, trio.CancelScope] = {}
        """The cancel scope of each running restore."""

    async def from_snapshot(self, request: Request) -> RestoreJob:
        """Restore a file or a tree from a snapshot."""
        asked = await body(request, _FromSnapshot)

        async def work(admin: AsyncAdmin, job: RestoreJob) -> None:
            done = await admin.restore_snapshot(
                asked.directory,
                asked.snapshot,
                entry=asked.entry,
                to=asked.to,
                replace=asked.replace,
                volume=asked.volume,
                as_user=True,
                on_progress=job.report,
            )
            job.target = done.target
            job.previous = done.previous

        original = f"{asked.directory.rstrip('/')}/{asked.entry}".removesuffix("/.") or "/"
        return await self._start(asked.volume, asked.to or original, work)

    async def from_trash(self, request: Request) -> RestoreJob:
        """Restore a deleted file or tree."""
        asked = await body(request, _FromTrash)

        async def work(admin: AsyncAdmin, job: RestoreJob) -> None:
            done = await admin.restore_trash(
                asked.path,
                to=asked.to,
                in_trash=asked.in_trash,
                volume=asked.volume,
                as_user=True,
                on_progress=job.report,
            )
            job.target = done.target
            job.names = done.restored
            job.earlier = done.earlier
            job.skipped = done.skipped
            job.confined = done.confined

        return await self._start(asked.volume, asked.to or asked.path, work)

    async def listed(self, request: Request) -> list[RestoreJob]:
        """The restores that run, or whose outcome no user has dismissed."""
        return [*self._jobs.values()]

    async def end(self, request: Request) -> dict[str, Any]:
        """Stop a running restore, or dismiss the outcome of an ended one."""
        chosen = (await body(request, _Chosen)).id
        if (scope := self._scopes.get(chosen)) is not None:
            scope.cancel()
        else:
            self._jobs.pop(chosen, None)
        return {}

    async def _start(self, volume: str | None, target: str, work: Work) -> RestoreJob:
        running = [self._jobs[job_id] for job_id in self._scopes]
        if any((job.volume, job.target) == (volume, target) for job in running):
            raise OSError(
                errno.EBUSY, "a restore to this path is running: wait for its end", target
            )
        if len(running) >= RUNNING_MAX:
            raise OSError(errno.EBUSY, f"{RUNNING_MAX} restores are running: wait until one ends")
        for old in [job_id for job_id in self._jobs if job_id not in self._scopes][
            : -ENDED_MAX + 1
        ]:
            del self._jobs[old]
        job = RestoreJob(next(self._ids), volume, target)
        has_ended = trio.Event()
        self._jobs[job.id], self._scopes[job.id] = job, trio.CancelScope()
        self._context.nursery.start_soon(self._run, job, work, has_ended)
        with trio.move_on_after(WAIT_S):
            await has_ended.wait()
            self._jobs.pop(job.id, None)
        return job

    async def _run(self, job: RestoreJob, work: Work, has_ended: trio.Event) -> None:
        """The connection is separate, because a restore must wait for the end of a failover."""
        error = (
            "the restore was stopped, and is incomplete: repeat it. If files were replaced, the"
            " newest snapshot named before-restore has their previous state"
        )
        try:
            with self._scopes[job.id]:
                source = self._context.connection.target.source
                async with connect_async(source, timeout=TIMEOUT_S) as admin:
                    await work(admin, job)
                    error = ""
        except (OSError, ValueError) as failure:
            error = message_of(failure)
            for in_python, in_page in _IN_THE_PAGE.items():
                error = error.replace(in_python, in_page)
        except Exception:  # a bug in one restore must not end the others
            log.exception("the restore of %r has failed", job.target)
            error = "internal error; the dashboard's terminal has details"
        except trio.Cancelled:
            log.warning("%r: %s", job.target, error)
            raise
        finally:
            job.state = "failed" if error else "done"
            job.error = error
            del self._scopes[job.id]
            has_ended.set()
